"""Checks the lengths in a stream of Arrow IPC, before polars reads it.

Polars allocates whatever a stream announces, and Rust aborts the process if that fails. The value would stay in the
cache, and end each process that reads it. So every announced length must fit into the bytes that are there.

Decision: some lines that read the headers. Refused: a check by pyarrow, which users of polars often lack, and which
does not know all its types. Refused: a checksum, which the values of earlier releases do not have.
Source: Message.fbs of Apache Arrow, and the binary format of FlatBuffers.
"""

from __future__ import annotations

import struct
from typing import Final

from crdtcache.errors import EncodeError

__all__ = ["check_stream"]

_CONTINUATION: Final = b"\xff\xff\xff\xff"
_SCHEMA, _DICTIONARY, _BATCH = 1, 2, 3  # the kinds of messages
_MOST_ROWS: Final = 1 << 32  # a column of nulls has no bytes that would bound its length


class _Table:
    """The table of FlatBuffers to which the offset at `place` in `data` points. Fields are given by their number."""

    def __init__(self, data: memoryview, place: int) -> None:
        self._data = data
        self._start = place + self._read("<I", place)
        self._fields = self._start - self._read("<i", self._start)

    def _read(self, form: str, place: int) -> int:
        _require(place >= 0)
        number: int = struct.unpack_from(form, self._data, place)[0]
        return number

    def place(self, field: int) -> int:
        """Where the field is; 0 if it was left out."""
        slot = 4 + 2 * field
        offset = self._read("<H", self._fields + slot) if slot < self._read("<H", self._fields) else 0
        return offset and self._start + offset

    def number(self, field: int, form: str = "<q") -> int:
        return self._read(form, place) if (place := self.place(field)) else 0

    def table(self, field: int) -> _Table:
        _require(self.place(field) > 0)
        return _Table(self._data, self.place(field))

    def numbers(self, field: int, width: int) -> tuple[int, ...]:
        """All numbers of a vector whose items have `width` numbers of 64 bits each."""
        if not (place := self.place(field)):
            return ()
        place += self._read("<I", place)
        return struct.unpack_from(f"<{width * self._read('<I', place)}q", self._data, place + 4)


def check_stream(stream: bytes) -> None:
    """Raise `EncodeError` if `stream` announces more than it has."""
    rest = memoryview(stream)
    try:
        while rest:
            _require(bytes(rest[:4]) == _CONTINUATION)
            (size,) = struct.unpack_from("<i", rest, 4)
            if not size:
                return
            _require(0 < size <= len(rest) - 8)
            message, rest = _Table(rest[8 : 8 + size], 0), rest[8 + size :]
            kind, body_bytes = message.number(1, "<B"), message.number(3)
            _require(0 <= body_bytes <= len(rest) and kind in (_SCHEMA, _DICTIONARY, _BATCH))
            if kind != _SCHEMA:
                _check_batch(message.table(2) if kind == _BATCH else message.table(2).table(1), body_bytes)
            rest = rest[body_bytes:]
    except struct.error:
        _require(False)


def _check_batch(batch: _Table, body_bytes: int) -> None:
    buffers = batch.numbers(2, 2)
    _require(not batch.place(3))  # no writer here compresses, and the size of the result could not be checked
    _require(all(0 <= rows < _MOST_ROWS for rows in (batch.number(0), *batch.numbers(1, 2))))
    _require(all(0 <= at <= at + size <= body_bytes for at, size in zip(buffers[::2], buffers[1::2], strict=True)))
    _require(all(0 <= count <= len(buffers) for count in batch.numbers(4, 1)))


def _require(holds: bool) -> None:
    if not holds:
        raise EncodeError("the Arrow stream of this frame is damaged")
