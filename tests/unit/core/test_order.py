"""The two questions of `core.order`, asked about the entries that real calls write."""

import pytest

from crdtcache import Node
from crdtcache.core.order import Moment, Write, changed_since, just_after, kind_of_write, stamp_at, was_set
from crdtcache.testing import FakeClock
from tests.unit.loading.test_fills import elsewhere, fill

WRITES = {
    "set": (lambda cache, _: cache.set("k", 1), Write.PLAIN),
    "pin": (lambda cache, _: cache.set("k", 1, 60, pin=True), Write.PLAIN),
    "fill": (lambda cache, _: elsewhere(fill, cache, "k", 1), Write.FILL),
    "refill": (lambda cache, _: (cache.delete("k"), elsewhere(fill, cache, "k", 1)), Write.FILL),
    "save": (lambda cache, _: (cache.set("k", 0), cache.set("k", 1, if_present=True)), Write.SAVE),
    "load": (lambda cache, _: cache.get_or_set("k", lambda: 1), Write.LOAD),
    "long load": (lambda cache, clock: cache.get_or_set("k", lambda: clock.tick(300) or 1), Write.LOAD),
    "put": (lambda cache, _: cache.cached(key="k")(lambda: 0).put(1), Write.WRITE_THROUGH),
    "add": (lambda cache, _: cache.add("k", "code", 60, confirm="region"), Write.ADD),
}


@pytest.mark.parametrize("name", WRITES)
def test_an_entry_shows_what_has_written_it(name):
    write, kind = WRITES[name]
    clock = FakeClock()
    cache = Node(listen=None, clock=clock)
    write(cache, clock)
    entry = cache._state.table.entries["k"]
    assert kind_of_write(entry) is kind
    assert was_set(entry) == (name in ("set", "pin", "fill", "refill", "save"))


def test_the_last_stamp_orders_the_changes_within_a_millisecond():
    before = stamp_at(1_000)
    moment = Moment(1_000, last_stamp=before)
    assert not changed_since(moment, before, 0)
    assert changed_since(moment, just_after(before) + 1, 0)


def test_a_slow_clock_counts_only_within_its_allowance_and_only_for_an_unknown_change():
    assert changed_since(Moment(1_000), stamp_at(500), 500)
    assert not changed_since(Moment(1_000), stamp_at(499), 500)
    assert not changed_since(Moment(1_000, began=just_after(stamp_at(900))), stamp_at(900), 500)
