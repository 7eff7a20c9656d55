"""Makes a replica process cheaper to wake, by moving the memory of its modules into huge pages. It needs Linux 6.1.

A turn runs hundreds of short functions once each, after other processes have had the core. Their code and objects lie
on thousands of small pages, and the CPU must translate the address of each again.

Decision: once, and only for the oldest memory that is in use already. Refused: huge pages for the whole process. The
memory of removed values could then not be returned to the system in small pieces.
"""

from __future__ import annotations

import mmap
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Final

_SETTING: Final = Path("/sys/kernel/mm/transparent_hugepage/enabled")
_MADV_COLLAPSE: Final = 25
_PAGE_BYTES: Final = 2 << 20
_MOST_PAGES: Final = 14  # about what the modules take
_LEAST_RESIDENT: Final = 7 / 8  # the rest of a huge page is memory that the process did not have before


def collapse_oldest_memory() -> None:
    """Ask the system for the huge pages, unless they are switched off. A refusal changes nothing."""
    with suppress(ImportError, OSError, AttributeError):
        import ctypes

        if "[never]" in _SETTING.read_text():
            return
        libc = ctypes.CDLL(None)
        libc.madvise.argtypes = [ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int]
        libc.mincore.argtypes = [ctypes.c_void_p, ctypes.c_size_t, ctypes.c_char_p]

        def is_resident(start: int) -> bool:
            flags = ctypes.create_string_buffer(_PAGE_BYTES // mmap.PAGESIZE)  # they stay 0 after an error
            libc.mincore(start, _PAGE_BYTES, flags)
            return sum(flag & 1 for flag in flags.raw) >= _LEAST_RESIDENT * len(flags)

        starts = oldest_pages(Path("/proc/self/maps").read_text(errors="replace"))
        for start in islice(filter(is_resident, starts), _MOST_PAGES):
            libc.madvise(start, _PAGE_BYTES, _MADV_COLLAPSE)


def oldest_pages(maps: str) -> Iterator[int]:
    r"""The addresses at which a huge page fits into private memory. The heap grows upwards, and the rest downwards.

    >>> [*map(hex, oldest_pages("100000-500000 rw-p 0 00:00 0 [heap]\n800000-c00000 rw-p 0 00:00 0"))]
    ['0x200000', '0xa00000', '0x800000']
    """
    others: list[int] = []
    for line in maps.splitlines():
        span, access, _, _, _, *name = line.split()
        low, high = (int(address, 16) for address in span.split("-"))
        starts = range(low + -low % _PAGE_BYTES, high - _PAGE_BYTES + 1, _PAGE_BYTES)
        if name == ["[heap]"]:
            yield from starts[: _MOST_PAGES // 2]
        elif access == "rw-p" and not name:
            others += starts[-_MOST_PAGES:]
    yield from reversed(others)
