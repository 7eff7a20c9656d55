"""The values of a replica are in shared memory before a follower wants them, and stay there while writes pass."""

import os
from contextlib import contextmanager
from itertools import count
from random import Random

import pytest

from crdtcache.core.entry import GHOST, STATE, VALUE, dead_entry, live_entry
from crdtcache.core.map.internal_keys import register_key
from crdtcache.native import extension
from tests.unit.native.test_shared_memory import LARGE, NOW_MS, OLD, STAMP, Host, change

pytestmark = pytest.mark.skipif(not hasattr(extension, "SharedMemoryWriter"), reason="needs Linux and the extension")

ROWS = range(40_000)  # of 1 kB, which is more than a small table
BESIDE_THE_VALUES = 10_000_000  # by docs/workers.md


def row(number, stamp=OLD):
    return live_entry(stamp, 7, 0, number.to_bytes(4) * 250)


def restarted(rows=ROWS):
    return Host(100_000, 50_000_000, [(key, row(key)) for key in rows])


def lacking(host, keys):
    """The keys for which a follower must ask. What it finds must be the table's entry."""
    found = {key: host.read(key) for key in keys}
    assert all(entry in (None, host.table.visible(key)) for key, entry in found.items())
    return [key for key, entry in found.items() if entry is None]


def is_within_bound(host):
    return host.size() < host.table.budget.value_bytes + BESIDE_THE_VALUES


def test_a_fill_waits_for_readiness_and_copies_the_most_recently_used_first():
    host = restarted()
    host.table.promote(17)
    host.settle(may_fill=False)
    assert len(lacking(host, ROWS)) == len(ROWS)
    assert host.step()
    assert lacking(host, [17, ROWS[-1], ROWS[0]]) == [ROWS[0]]
    assert len(lacking(host, ROWS)) > len(ROWS) - 1_000
    host.settle()
    assert len(lacking(host, ROWS)) < 10  # of a crowded bucket
    assert is_within_bound(host)


def test_a_fill_copies_nothing_that_was_removed_or_replaced_since_it_began():
    host = restarted(range(2_000))
    host.step()
    host.table.replace(0, dead_entry(STAMP, 7), row(0))
    host.table.replace(1, None, row(1))
    host.table.replace(2, (*row(2)[:STATE], GHOST, None), row(2))
    host.table.hide(3)
    host.table.replace(4, row(44, STAMP), row(4))
    host.settle()
    assert lacking(host, range(2_000)) == [0, 1, 2, 3]


def test_a_large_value_waits_for_its_first_reader():
    host = Host(entries=[("large", live_entry(OLD, 7, 0, LARGE)), ("small", row(1))])
    host.settle()
    assert lacking(host, ["large", "small"]) == ["large"]


@pytest.mark.parametrize(
    "arrive",
    [
        lambda host: change(host, "n:k", row(1)),
        lambda host: host.table.add([("n:k", row(1))]),
        lambda host: (host.share("n:k", 1), host.table.hide_all(), host.table.show("n:k", host.table.entries["n:k"])),
    ],
    ids=["an old change", "from the disk", "shown again"],
)
def test_a_value_that_comes_after_the_first_fill_gets_a_copy_too(arrive):
    host = Host()
    host.settle()
    arrive(host)
    assert lacking(host, ["n:k"]) == ["n:k"]
    host.settle()
    assert lacking(host, ["n:k"]) == []


def test_writes_that_are_copied_at_once_cause_no_fill():
    host = Host()
    host.settle()
    for number in range(100):
        change(host, number, row(number, STAMP))
    assert host.table.shared_memory.lacking == 0


@contextmanager
def failing_writes(host):
    """Each write to the ring fails, as it does when the system has no memory left."""
    writable = os.dup(host.descriptor)
    readable = os.open(f"/proc/self/fd/{host.descriptor}", os.O_RDONLY)
    os.dup2(readable, host.descriptor, inheritable=False)
    try:
        yield
    finally:
        os.dup2(writable, host.descriptor, inheritable=False)
        os.close(writable)
        os.close(readable)


def test_a_failed_write_leaves_no_former_value_and_the_copies_come_back():
    keys = range(2_000)
    host = restarted(keys)
    host.settle()
    with failing_writes(host):
        change(host, 5, row(55, STAMP))
        host.step()
        assert lacking(host, keys) == list(keys)
        assert not any(map(host.is_absent, keys))
    host.settle()  # the rest of the fill that has failed
    host.settle()
    assert lacking(host, keys) == []


def test_increments_cause_no_fill():
    host = Host()
    host.settle()
    for number in range(100):
        change(host, register_key("visits", 7), live_entry(STAMP, 7, 0, number))
    assert host.table.shared_memory.lacking == 0


def test_an_import_does_not_push_its_own_values_out():
    host = restarted([])
    for key in ROWS:
        change(host, key, row(key, STAMP))
    assert len(lacking(host, ROWS)) < 10


@pytest.mark.parametrize("written", [1, len(ROWS)], ids=["one key", "all keys"])
def test_steady_writes_push_no_value_out(written):
    host = restarted()
    host.settle()
    host.share("large", LARGE)
    rng = Random(1)
    for number in range(30_000):
        change(host, rng.randrange(written), row(number, STAMP))
        if number % 10 == 0:
            host.step(may_fill=False)
            assert is_within_bound(host)
    assert len(lacking(host, ROWS)) < 40
    assert lacking(host, ["large"]) == []


def test_a_burst_of_writes_spares_the_values_in_use_and_the_others_come_back():
    host = restarted()
    host.settle()
    host.share("huge", bytes(700_000))
    used = [*ROWS[-5_000:], *ROWS[:35_000:100], "huge"]
    for number in range(150_000):  # three laps, without a step of the upkeep
        if number % 10_000 == 0:
            for key in used:
                host.table.promote(key)  # as for a follower's report
            assert is_within_bound(host)
        change(host, "busy", row(number, STAMP))
    assert len(lacking(host, used)) < 3
    assert len(lacking(host, ROWS)) > 30_000
    host.settle()
    assert len(lacking(host, ROWS)) < 10


def test_a_ring_without_spare_room_comes_to_rest():
    host = Host(max_bytes=2_000_000)
    for key in range(300):  # more than the ring has room for
        host.share(key, bytes(100_000))
    host.settle()
    assert host.size() < 8_000_000


@pytest.mark.parametrize("seed", range(3))
def test_no_move_brings_back_a_former_or_removed_value(seed):
    rng = Random(seed)
    host = Host(maxsize=200, max_bytes=3_000_000)
    keys = range(300)
    stamps = count(STAMP - 2**24, 64)
    for number in range(12_000):
        key = rng.choice(keys)
        old = host.table.entries.get(key)
        draw = rng.random()
        if draw < 0.5:
            host.share(key, number.to_bytes(3) * rng.choice([0, 1, 300, 9_000, rng.randrange(100_000)]))
        elif draw < 0.6:
            change(host, key, live_entry(next(stamps), 7, 0, number))
        elif draw < 0.7:
            change(host, key, dead_entry(next(stamps), 7))
        elif draw < 0.8:
            host.table.replace(key, None, old)
        elif draw < 0.999:
            host.step()
        else:
            host.table.hide_all()
        lacking(host, rng.sample(keys, 5))
    assert host.share("last", 1)[VALUE] == host.read("last", NOW_MS)[VALUE]
