"""Hits of values with tags, without parsing their envelopes each time.

Parsing an envelope (`values.tag_envelope`) takes several times as long as a hit. So a node remembers the envelopes that
it has found valid, each with the entries that its tags had then. While the tags have the same entries, the verdict is
the same. Nothing has to be notified of an invalidation, so entries without tags cost nothing more.

Decision: when the memo is full it admits nothing, and it is emptied only after many refusals. If each new envelope
displaced another, a scan over slightly more keys than fit would never hit.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from operator import itemgetter
from typing import Any, Final

from crdtcache.cache.tags import accepts
from crdtcache.config.units import MISSING
from crdtcache.core.entry import ORIGIN, STAMP, Entry, Key, Packed, Value
from crdtcache.values.tag_envelope import Marks, unwrap

__all__ = ["TaggedHits"]

_MOST_BYTES: Final = 16 << 20
_SHARE: Final = 16  # of `max_bytes`, if that is less
_RECORD_BYTES: Final = 320  # beside the envelope and its parsed parts
_ENTRY_BYTES: Final = 240  # of the entry of a tag, if the table hands out copies
_MOST_NAMES: Final = 4_096
_REFUSALS: Final = 8  # for each record, before a full memo is emptied


class TaggedHits:
    """Opens envelopes for the lookups of one node. It takes no lock: a race only miscounts the bytes a little.

    `is_valid` checks one mark that the recently used entries do not confirm.
    """

    __slots__ = ("_bytes", "_entries", "_is_valid", "_max_drift_ms", "_most_bytes", "_names", "_refusals", "_valid")

    def __init__(self, is_valid: Callable[[Key, int, int], bool], max_drift_ms: int, max_bytes: int | None) -> None:
        self._is_valid = is_valid
        self._max_drift_ms = max_drift_ms
        self._most_bytes = min(_MOST_BYTES, max_bytes // _SHARE) if max_bytes is not None else _MOST_BYTES
        #: Envelope -> the value in it, a function that looks its tags up, what that function returned, and its bytes.
        self._valid: dict[Packed, tuple[Value, Callable[[Mapping[Any, Entry]], object], object, int]] = {}
        self._names: dict[Key, Key] = {}  # records share the names of tags, which then stay in the processor's cache
        self._entries: dict[Entry, Entry] = {}  # and their entries
        self._bytes = self._refusals = 0

    def open(self, envelope: Packed, young: Mapping[Any, Entry]) -> object:
        """The stored value in `envelope`; MISSING if a tag was invalidated. Raises `EncodeError` for other bytes.

        `young`: the recently used entries. A lookup there counts as a use of the tag.
        """
        known = self._valid.get(envelope)
        if known is not None:
            try:
                if known[1](young) == known[2]:
                    return known[0]
            except KeyError:
                pass
            self._forget(envelope)
        stored, marks = unwrap(envelope)
        entries = []
        for tag, stamp, origin in marks:
            try:
                entry = young[tag]
            except KeyError:
                entry = None
            if entry is not None and (
                (entry[STAMP] == stamp and entry[ORIGIN] == origin) or accepts(entry, stamp, origin, self._max_drift_ms)
            ):
                entries.append(entry)
            elif not self._is_valid(tag, stamp, origin):
                return MISSING
        if entries and len(entries) == len(marks):
            tag = marks[0][0]
            self._remember(envelope, stored, marks, entries, copies=young.get(tag) is not entries[0])
        return stored

    def _remember(self, envelope: Packed, stored: Value, marks: Marks, entries: list[Entry], *, copies: bool) -> None:
        size = _size(envelope) + (_ENTRY_BYTES * sum([each not in self._entries for each in entries]) if copies else 0)
        if self._bytes + size <= self._most_bytes:
            self._bytes += size
            if len(self._names) + len(self._entries) > 2 * _MOST_NAMES:
                self._names.clear()
                self._entries.clear()
            if copies:
                entries = list(map(self._entries.setdefault, entries, entries))
            tags = itemgetter(*[self._names.setdefault(tag, tag) for tag, _, _ in marks])
            self._valid[envelope] = stored, tags, tuple(entries) if len(entries) > 1 else entries[0], size
        elif size <= self._most_bytes:
            self._refusals += 1
            if self._refusals > _REFUSALS * len(self._valid):
                self._valid.clear()
                self._entries.clear()
                self._bytes = self._refusals = 0

    def _forget(self, envelope: Packed) -> None:
        if (known := self._valid.pop(envelope, None)) is not None:
            self._bytes -= known[3]


def _size(envelope: Packed) -> int:
    """The memory of a record. The envelope counts, because the record may outlive its entry."""
    return _RECORD_BYTES + 2 * len(envelope)
