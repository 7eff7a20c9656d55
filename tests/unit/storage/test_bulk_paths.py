"""The short paths of bulk writes give the peer and the disk the same bytes as the general ones."""

from random import Random
from types import SimpleNamespace

import pytest

from crdtcache import Tuning
from crdtcache.core.clock import PIN, Reading
from crdtcache.core.entry import Packed, as_session, dead_entry, live_entry
from crdtcache.core.map import log_stretch
from crdtcache.core.map.deltas import make_delta
from crdtcache.core.map.lwwmap import LWWMap
from crdtcache.storage.change_log.disk_format import portions
from crdtcache.storage.saving import log_writer

NOW = Reading(1_800_000_000_000, 0)
TEXT = "x" * 100


@pytest.mark.parametrize("seed", range(8))
def test_a_delta_is_the_same_with_and_without_runs(seed, monkeypatch):
    rng = Random(seed)
    lwwmap = LWWMap(7, Tuning(), 1)
    disturbances = [
        lambda key: lwwmap.put(key, "again", 0, NOW.wall_ms),
        lambda key: lwwmap.put(("large", key), bytes(40_000), 0, NOW.wall_ms),
        lambda key: lwwmap.delete(key, NOW),
        lambda key: lwwmap.evict(key, NOW),
        lambda _: lwwmap.clear(NOW),
    ]
    stamps = []
    for number in range(600):
        stamps.append(lwwmap.put(number, TEXT, 0, NOW.wall_ms))
        if rng.random() < 0.01:
            rng.choice(disturbances)(rng.randint(0, number))
    requests = [(lo, budget) for lo in stamps[::50] for budget in (100, 9_000, 65_000)]
    with_runs = [make_delta(lwwmap, 7, *request) for request in requests]
    monkeypatch.setattr(log_stretch.Stretch, "_add_run", lambda *_: False)
    assert [make_delta(lwwmap, 7, *request) for request in requests] == with_runs


@pytest.mark.parametrize(
    "other",
    [
        live_entry(640, 9, 5, Packed(bytes(70)), as_of=65),
        live_entry(640, 7, 0, "12"),
        live_entry(640, 7, 0, bytes(40_000)),
        live_entry(640 + PIN, 7, 0, TEXT),
        as_session(live_entry(640, 7, 0, TEXT)),
        dead_entry(640, 7),
        None,
    ],
)
def test_a_row_is_the_same_by_columns_and_by_entries(other, monkeypatch):
    def saved():
        written = []
        keeper = SimpleNamespace(write=written.extend, values=SimpleNamespace(has=lambda *_: False))
        writer = SimpleNamespace(_keeper=keeper, _node=SimpleNamespace(replica=SimpleNamespace(tuning=Tuning())))
        changes = [("plain", live_entry(64, 7, 0, TEXT)), ("other", other)]
        return log_writer.LogWriter._row_without_values(writer, changes), written

    by_columns = saved()
    monkeypatch.setattr(log_writer, "_are_plain", lambda *_: False)
    assert saved() == by_columns


def test_a_portion_ends_at_its_count_or_after_a_megabyte():
    sizes = [600_000, 600_000, 2_000_000, 1, 1, 1]
    changes = [(number, live_entry(64, 7, 0, bytes(size))) for number, size in enumerate(sizes)]
    assert [[key for key, _ in portion] for portion in portions(changes, 5)] == [[0, 1], [2], [3, 4], [5]]
