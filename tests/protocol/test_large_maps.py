"""Work on all keys of a large map is cut into chunks. With tiny chunks, a small map takes the same ways."""

from __future__ import annotations

from dataclasses import replace

from crdtcache.core.map import clears
from crdtcache.core.repair import session
from sim.engine.manual import FAST, World

STEPS = replace(FAST, step_entries=4, window_entries=4)


def test_a_clear_sweeps_every_chunk_of_its_snapshot(monkeypatch):
    monkeypatch.setattr(clears, "_LISTED", 3)
    for count in range(5, 20):
        world = World("a", tuning=STEPS)
        for key in range(count):
            world.put("a", key, "old")
        world["a"].operations.clear(world.reading("a"))
        world.put("a", 0, "new")
        world.run(100)
        assert list(world["a"].table.entries) == [0]
        world.check()


def test_a_bootstrap_sends_each_entry_once_although_several_dicts_note_what_was_sent(monkeypatch):
    def offered():
        world = World("ab", tuning=STEPS)
        for key in range(100):
            world.put("a", key, key)
        world.link_all()
        world.run(1_000)
        assert [world.get("b", key) for key in range(100)] == list(range(100))
        assert world["b"].report.stats()["sessions"] == 1
        return world["a"].report.stats()["entries_sent"]

    monkeypatch.setattr(session, "needs_order", lambda *_: True)
    whole = offered()
    monkeypatch.setattr(session, "_MOST_IN_DICT", 10)
    assert offered() == whole >= 100
