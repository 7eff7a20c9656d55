"""Huge pages go only to memory that is in use, and only where the system allows them."""

from __future__ import annotations

import ctypes
import mmap
import sys
from types import SimpleNamespace

import pytest

from crdtcache.process import huge_pages

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has the calls")

PAGE = 2 << 20


@pytest.mark.parametrize(("setting", "expected"), [("[madvise] never", [1]), ("madvise [never]", []), (None, [])])
def test_only_a_resident_range_is_collapsed(setting, expected, tmp_path, monkeypatch):
    memory = mmap.mmap(-1, 4 * PAGE, flags=mmap.MAP_PRIVATE)
    memory.madvise(mmap.MADV_NOHUGEPAGE)  # or a single byte might make a whole range resident
    address = ctypes.addressof(ctypes.c_char.from_buffer(memory))
    first = -address % PAGE
    memory[first] = 1
    memory[first + PAGE : first + 2 * PAGE] = b"x" * PAGE
    starts = [address + first + number * PAGE for number in range(3)]
    asked = []
    libc = SimpleNamespace(mincore=ctypes.CDLL(None).mincore, madvise=lambda start, *_: asked.append(start))
    if setting is not None:
        (tmp_path / "enabled").write_text(setting)
    monkeypatch.setattr(huge_pages, "_SETTING", tmp_path / "enabled")
    monkeypatch.setattr(huge_pages, "oldest_pages", lambda _: starts)
    monkeypatch.setattr(ctypes, "CDLL", lambda _: libc)
    huge_pages.collapse_oldest_memory()
    assert [*map(starts.index, asked)] == expected
