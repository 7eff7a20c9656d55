"""Parts of large values are requested so slowly that small writes do not wait behind them."""

from collections import deque

import pytest

from crdtcache.core.value_transfer.chunk_pacing import FetchPace

_MS = 1_000_000


def carry(
    pace: FetchPace, bytes_per_ms: int, way_ms: float, busy_ms: float = 0, ms: int = 2_000, since_ms: int = 1
) -> int:
    """The bytes that come in `ms` over a link. On a busy host, each part takes `busy_ms` longer, however few wait."""
    now, free, came = since_ms * _MS, 0, 0
    end, under_way = now + ms * _MS, deque[tuple[int, int, int]]()  # when it comes, its length, when it was asked for
    while now < end:
        while pace.may_ask(round(way_ms)):
            length = pace.part_bytes(32_768)
            free = max(free, now) + length * _MS // bytes_per_ms
            under_way.append((free + round((way_ms + busy_ms) * _MS), length, now))
            pace.asked(length, now)
        now, length, asked = under_way.popleft()
        pace.owed -= 1
        pace.answered(length, asked, now)
        came += length
    for _, length, _ in under_way:
        pace.waiting -= length
        pace.owed -= 1
    return came


@pytest.mark.parametrize("way_ms", [0.5, 5, 80])
def test_a_link_is_used_and_hardly_anything_waits(way_ms: float) -> None:
    pace = FetchPace()
    carry(pace, 12_500, way_ms, ms=4_000)
    came = carry(pace, 12_500, way_ms, since_ms=4_001)
    assert came > 0.85 * 2_000 * 12_500
    waits_ms = pace.window / 12_500 - way_ms
    assert waits_ms < 2 + way_ms / 2


def test_a_slow_link_has_small_parts_and_a_fast_one_large_parts() -> None:
    slow, fast = FetchPace(), FetchPace()
    carry(slow, 12_500, 0.5)
    carry(fast, 1_000_000, 0.5)
    assert slow.part_bytes(32_768) < 8_192
    assert fast.part_bytes(32_768) == 32_768


def test_a_busy_host_is_not_taken_for_a_full_link() -> None:
    pace = FetchPace()
    carry(pace, 100_000, 0.5)
    came = carry(pace, 100_000, 0.5, busy_ms=10, since_ms=2_001)
    assert came > 0.5 * 2_000 * 100_000


def test_it_requests_twice_the_window_of_the_sender():
    pace = FetchPace()
    pace.follow(100_000)
    assert pace.window == 200_000
