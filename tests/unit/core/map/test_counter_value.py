"""The value of a counter is one function of its parts, in whatever order they arrive."""

from itertools import permutations

import pytest

from crdtcache.core.clock import COUNTER_BITS, Reading
from crdtcache.core.entry import COUNT, EXPIRES, VALUE, Entry, Key, dead_entry, expired_entry, live_entry
from crdtcache.core.map import expiry, forgetting
from crdtcache.core.map.counter_value import CounterInputs, sum_of
from crdtcache.core.map.internal_keys import FOLDED, register_key
from crdtcache.core.map.lwwmap import LWWMap
from crdtcache.tuning import Tuning

A, B, C = (register_key("hits", number) for number in (1, 2, 3))
NEVER_CLEARED = (0, 0)


def at(ms: int) -> int:
    return ms << COUNTER_BITS


def register(origin: int, value: int, *, begun: int, written: int = 0, expires: int = 0) -> Entry:
    return (at(written or begun), origin, at(begun), origin, expires, at(begun), COUNT, value)


def touched(entry: Entry, ms: int, expires: int) -> Entry:
    return (*entry[:2], at(ms), 8, expires, *entry[EXPIRES + 1 :])


def total(
    number: Entry | None, registers: dict[Key, Entry], now_ms: int, clear_version: tuple[int, int] = NEVER_CLEARED
):
    whole = CounterInputs("hits", number, registers, clear_version).value(now_ms)
    return whole and whole[VALUE]


THREE = {A: register(1, 1, begun=10, written=50), B: register(2, 10, begun=30), C: register(3, 100, begun=40)}


@pytest.mark.parametrize("order", list(permutations(THREE)))
def test_registers_count_if_they_were_begun_after_the_last_removal(order: tuple[Key, ...]) -> None:
    registers = {key: THREE[key] for key in order}
    assert total(None, registers, 99) == 111
    assert total(live_entry(at(5), 9, 0, "1000"), registers, 99) == 1_111
    assert total(live_entry(at(20), 9, 0, 1_000), registers, 99) == 1_110
    assert total(dead_entry(at(20), 9), registers, 99) == 110, "A was written after the delete, but begun before it"
    assert total(live_entry(at(5), 9, 0, 1_000), registers, 99, clear_version=(at(35), 9)) == 100
    assert total(dead_entry(at(45), 9), registers, 99) is None


def test_a_register_without_an_expiry_ends_with_a_part_that_expires_after_it_was_begun() -> None:
    registers = {**THREE, A: register(1, 1, begun=10, expires=35)}
    assert [total(None, registers, now_ms) for now_ms in (34, 35)] == [111, 100]
    assert total(None, {**registers, A: expired_entry(registers[A])}, 0) == 100, "a dead part tells the time"
    assert total(live_entry(at(5), 9, 0, 1_000), registers, 35) == 1_110, "not while the number that was set counts"


def test_the_folded_register_stands_for_all_that_were_last_written_until_then() -> None:
    folded = (at(60), 9, at(60), 9, 0, at(40), COUNT, 110)
    assert total(None, {**THREE, register_key("hits", FOLDED): folded}, 99) == 111


EXPIRY = None  # a step in which the time passes 100 ms


@pytest.mark.sampled
@pytest.mark.slow
@pytest.mark.parametrize(
    ("delete_ms", "touch_until", "expected"),
    [(20, 0, 110), (20, 900, 110), (35, 90, 100), (20, 90, None), (45, 900, None)],
)
def test_the_cached_sum_is_the_function_in_all_orders_of_three_registers_a_delete_a_touch_and_an_expiry(
    delete_ms: int, touch_until: int, expected: int | None
) -> None:
    """B is touched while its writer adds to it. If the touch ends B at 90 ms, C ends with it, unless B was deleted."""
    first = register(2, 9, begun=30)
    steps = [
        (A, register(1, 1, begun=10, written=50, expires=80)),
        (B, register(2, 10, begun=30, written=55)),
        (C, THREE[C]),
        ("hits", dead_entry(at(delete_ms), 9)),
        (B, touched(first, 52, touch_until)),
        EXPIRY,
    ]
    tuning = Tuning()
    for order in permutations(steps):
        stored, now = LWWMap(7, tuning, 0), Reading(60, 0)
        for step in order:
            if step is EXPIRY:
                now = Reading(100, 0)
            else:
                stored.offer(*step, now, None)
            expiry.expire(stored, now, None, 100)
            forgetting.clear_step(stored, now)
            assert stored.table.visible("hits") == stored.counters.tally("hits").value(now.wall_ms), order
        visible = stored.table.visible("hits")
        assert (visible and visible[VALUE]) == expected, order


def test_a_later_register_without_an_expiry_does_not_make_a_counter_last_for_ever():
    assert sum_of([(7, 1, 7, 1, 500, 7, COUNT, 1), (9, 2, 9, 2, 0, 9, COUNT, 1)])[EXPIRES] == 500
