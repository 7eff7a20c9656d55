"""The chunks of one large value: which are here, which were requested, and which are missing."""

from __future__ import annotations

from collections import deque
from collections.abc import Collection
from io import BytesIO

from crdtcache.core.link_state import Link
from crdtcache.core.wire.messages import Fetch


class Transfer:
    """One value that is fetched."""

    def __init__(self, version: tuple[int, int], announced: tuple[int, int] | None, announcer: int) -> None:
        self.version = version
        self.size: int | None  # of the whole value, in bytes
        self.size, self.proof = announced or (None, 0)
        self.kind = 0
        self.announcer = announcer  # the link on which the write came; 0: a caller wants the value
        self.within_ms: int | None = None  # the longest that a caller waits for another region; None: no caller waits
        # The links that are asked first. A caller that can load the value itself asks no others.
        self.likeliest: list[int] = []
        # The links on which the first chunk was requested in parallel, each with the requested length.
        self.polled: dict[int, int] = {}
        self.far_ns: int | None = None  # since when the value is awaited from another region
        self.heard_ns = 0  # when the last chunk came, or when a member was selected
        self.source: int | None = None  # the link on which chunks are requested; None: no member has the value now
        self.refused: dict[int, None] = {}  # the links to peers that do not have the value, or did not answer in time
        self.slow: dict[int, None] = {}  # the links in `refused` that did not answer in time
        self.patient = False  # the last peers are being asked, or the slow ones again, with more time
        self.rounds = 0  # how often all members have refused, since one was connected
        self.due_ns = 0  # when the members are asked again
        self.upto = 0  # all chunks before this offset were requested once
        self.missing: list[tuple[int, int]] = []  # (offset, length) of chunks to be requested again
        self.asked: dict[int, tuple[int, int, int]] = {}  # offset -> length, link, when
        # Chunks are written into one buffer as they come. Joining 8 MB at the end would block other work for 9 ms.
        self._content = BytesIO()
        self._whole = 0  # all bytes before this offset are here
        self._ahead: dict[int, int] = {}  # offset -> length, of chunks after it
        self.got = 0  # the bytes that are here
        self.waiters: deque[tuple[int, Fetch]] = deque()  # link and request, for chunks that are not here yet
        self.deferred: dict[int, None] = {}  # the links whose peers ask again when the first chunk is here

    def left(self, links: Collection[Link]) -> list[Link]:
        """The links that are still worth asking. When none is left, those that timed out get one more chance."""
        left = [link for link in links if link.number not in self.refused]
        if not left and not self.patient:
            left, self.patient = [link for link in links if link.number in self.slow], True
            self.refused = {number: None for number in self.refused if number not in self.slow}
        return left

    def add(self, offset: int, data: bytes) -> None:
        """A chunk is here."""
        if not self.got:
            self._content = BytesIO(bytes(self.size or 0))  # zeroed pages take no memory until they are written
        self._content.seek(offset)
        self._content.write(data)
        self._ahead[offset] = len(data)
        self.got += len(data)
        while self._whole in self._ahead:
            self._whole += self._ahead.pop(self._whole)

    def part(self, offset: int, length: int) -> bytes:
        """At most `length` of the bytes from `offset` on; none if they are not here."""
        here = self._whole - offset if offset < self._whole else self._ahead.get(offset, 0)
        self._content.seek(offset)
        return self._content.read(min(length, here))

    def content(self) -> bytes:
        """All chunks in one."""
        return self._content.getvalue()

    def restart(self) -> None:
        """Drop all chunks."""
        self._ahead.clear()
        self.missing.clear()
        self.got = self._whole = self.upto = 0

    def next_part(self, length: int) -> tuple[int, int] | None:
        """(offset, length) of the next chunk to be requested. None if all were."""
        if self.missing:
            return self.missing.pop()
        offset = self.upto
        if offset and (self.size is None or offset >= self.size):
            return None  # without an announcement, the first chunk gives the size
        self.upto += length
        return offset, length

    def take_back(self, link: Link) -> None:
        """Request the chunks again that are on their way on this link."""
        for offset, (length, number, _) in list(self.asked.items()):
            if number == link.number:
                del self.asked[offset]
                self.missing.append((offset, length))
                link.values.pace.waiting -= length
