"""Whatever happens to the file, a process starts, serves, and says what is wrong."""

import os
import random
import shutil
import sqlite3
import stat
import threading

import pytest

from crdtcache import Node
from crdtcache.core.entry import VALUE, live_entry
from crdtcache.core.map.forgetting import forget_early
from crdtcache.errors import NotSaved
from crdtcache.storage.change_log import change_log_file
from crdtcache.storage.saving import log_compaction, log_writer
from crdtcache.testing import FakeClock
from crdtcache.timeouts import TIMEOUTS
from tests.unit.storage.support import Process
from tests.waiting import eventually


@pytest.fixture(autouse=True)
def _quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(TIMEOUTS, "log_retry_s", 0.05)


def compact_always(monkeypatch, does):
    """Let each save that a test causes be a compaction."""
    monkeypatch.setattr(change_log_file.ChangeLogFile, "needs_compaction", does)
    monkeypatch.setattr(log_writer.LogWriter, "is_compacting", False)


def test_the_next_process_goes_on_from_the_file(tmp_path):
    with Process(tmp_path) as first:
        first.put(x=1, y=2)
        first.put(x=3)
    with Process(tmp_path) as second:
        assert second.values() == {"x": 3, "y": 2}
        assert second.continues
        assert second.conditions == []


def test_the_caller_of_a_commit_is_woken_once_that_is_done(tmp_path):
    with Process(tmp_path) as process:
        seen_at_wake_ups = []
        with process.lock:  # the save cannot begin before the hook is in place
            process.put(x=1)
            is_done = process.saver.commit()
            process.saver.on_saved = lambda: seen_at_wake_ups.append(is_done())
        eventually(lambda: True in seen_at_wake_ups)


@pytest.mark.parametrize("anew", [False, True])
def test_a_tombstone_that_made_room_beats_an_older_write_after_restarts(tmp_path, monkeypatch, anew):
    monkeypatch.setattr("crdtcache.core.persistence.watermark", lambda *_: 0)  # a member is cut off
    compact_always(monkeypatch, anew)
    with Process(tmp_path) as first, first.lock:
        lwwmap, reading = first.replica.map, first.clock.reading()
        lwwmap.table.budget.max_bytes = 1_000_000
        first.put(other=1)
        older = lwwmap.clock.last + 64
        first.put(other=2)
        first.replica.operations.delete("k", reading)
        assert forget_early(lwwmap, "k", lwwmap.table.entries["k"], reading)
    for origin in (7, 8):
        with Process(tmp_path) as later, later.lock:
            later.put(other=3)
            later.replica.map.offer("k", live_entry(older, origin, 0, "stale"), later.clock.reading(), None)
            assert later.values() == {"other": 3}
            assert later.replica.report.stats()["refused_late"] == 1


def test_large_values_are_saved_whole(tmp_path):
    large = {f"page {number}": os.urandom(400_000) for number in range(5)}
    with Process(tmp_path) as first:
        first.put(**large)
    with Process(tmp_path) as second:
        assert second.values() == large


def test_changes_are_on_disk_soon_without_an_end(tmp_path):
    with Process(tmp_path) as first:
        first.put(x=1)
        eventually(lambda: not first.replica.persistence.unsaved((0, 0)))
    assert (tmp_path / "cache.db").stat().st_size


@pytest.mark.parametrize("anew", [False, True])
def test_a_backlog_in_parts_is_saved_in_its_order(tmp_path, monkeypatch, anew):
    monkeypatch.setattr(log_writer, "_PART", 1)
    compact_always(monkeypatch, anew)
    with Process(tmp_path) as first:
        first.put(**dict.fromkeys("abcdef", 0))
        first.saver.wait()
        with first.lock:
            for number in (1, 2, 3, 4):
                first.put(**{"a": number, "bcde"[number - 1]: number})
                first.saver.poll()
            assert sum(map(bool, first.saver._writer._parts)) == 3, "no more changes than the table has values"
    with Process(tmp_path) as second:
        assert second.values() == {"a": 4, "b": 1, "c": 2, "d": 3, "e": 4, "f": 0}


def test_a_saved_part_is_not_freed_under_the_lock(tmp_path):
    under_the_lock = []

    class Part(dict):
        def __del__(self):
            under_the_lock.append(first.lock._is_owned())

    with Process(tmp_path) as first:
        first.put(a=1)
        first.saver.wait()
        with first.lock:
            first.saver._writer._parts.append(Part())
        for number in (2, 3):
            first.put(a=number)
            first.saver.wait()
    assert under_the_lock == [False]


def test_many_entries_from_before_the_start_are_saved_with_those_of_the_file(tmp_path, monkeypatch):
    monkeypatch.setattr("crdtcache.core.persistence._MOST_COPIED", 1)
    with Process(tmp_path) as first:
        first.put(x=1)
    second = Process(tmp_path)
    second.put(y=2, z=3)
    with second:
        pass
    with Process(tmp_path) as third:
        assert third.values() == {"x": 1, "y": 2, "z": 3}


def test_only_the_user_may_read_the_files(tmp_path):
    folder = tmp_path / "new" / "folder"
    with Process(folder) as first:
        first.put(x=1)
        eventually((folder / "cache.db-wal").exists)
        assert {stat.S_IMODE(each.stat().st_mode) for each in folder.iterdir()} == {0o600}
    assert stat.S_IMODE(folder.stat().st_mode) == 0o700


def test_a_second_process_saves_nothing_until_the_first_ends(tmp_path):
    with Process(tmp_path) as first:
        first.put(x=1)
        with Process(tmp_path) as second:
            assert second.saver.state == "standby"
            second.put(y=2)
            first.saver.close()
            eventually(lambda: second.saver.state == "saving")
            assert second.values() == {"x": 1, "y": 2}
    with Process(tmp_path) as third:
        assert third.values() == {"x": 1, "y": 2}


@pytest.mark.thorough
def test_a_damaged_file_never_stops_a_start_and_its_context_is_used_only_if_it_is_whole(tmp_path):
    folder, rng = tmp_path / "cache", random.Random(7)
    expected = {f"key{i}": f"value{i}" * 20 for i in range(2_000)}
    with Process(folder) as first:
        first.put(**expected)
    good = (folder / "cache.db").read_bytes()
    outcomes = set()
    for _ in range(int(os.environ.get("DAMAGED_FILES", "25"))):
        data = bytearray(good)
        at = rng.randrange(len(data))
        match rng.randrange(4):
            case 0:
                data[at] ^= 1 << rng.randrange(8)
            case 1:
                del data[at:]
            case 2:
                data[at : at + 4_096] = bytes(4_096)
            case 3:
                at = at // 4_096 * 4_096  # an old page is there again
                data[at : at + 4_096] = good[:4_096][::-1]
        (folder / "cache.db").write_bytes(data)
        with Process(folder) as process:
            found = process.values()
            assert found.items() <= expected.items()
            assert found == expected or not process.continues
            outcomes.add((process.continues, bool(process.conditions)))
            process.put(more=1)
        with Process(folder) as process:
            assert process.values() == found | {"more": 1}
            assert process.conditions == []
    assert (False, True) in outcomes


def test_a_file_of_a_later_version_is_set_aside(tmp_path):
    with Process(tmp_path) as first:
        first.put(x=1)
    with sqlite3.connect(tmp_path / "cache.db") as connection:
        connection.execute("PRAGMA user_version = 99")
    connection.close()
    with Process(tmp_path) as second:
        assert second.values() == {}
        assert "it has format 99" in second.conditions[0]
        second.put(y=2)
    with sqlite3.connect(next(tmp_path.glob("aside.*")) / "cache.db") as connection:
        assert connection.execute("PRAGMA user_version").fetchone() == (99,)
    connection.close()
    with Process(tmp_path) as third:
        assert third.values() == {"y": 2}


def test_a_full_disk_is_a_condition_until_there_is_room(tmp_path, monkeypatch):
    full = [False]
    write = change_log_file.ChangeLogFile._write

    def limited(self: change_log_file.ChangeLogFile, number: int, data: bytes) -> None:
        if full[0]:
            self._run("PRAGMA max_page_count = 1")  # SQLite then says what it says on a full disk
            write(self, number, data + bytes(100_000))
        write(self, number, data)

    monkeypatch.setattr(change_log_file.ChangeLogFile, "_write", limited)
    with Process(tmp_path) as first:
        first.put(x=1)
        full[0] = True
        first.put(y=2)
        eventually(lambda: first.conditions)
        assert "database or disk is full" in first.conditions[0]
        first.put(z=3)
        eventually(lambda: first.replica.map.journal.unsaved is None)  # nothing piles up in memory
        full[0] = False
        eventually(lambda: not first.conditions)
    with Process(tmp_path) as second:
        assert second.values() == {"x": 1, "y": 2, "z": 3}


def test_a_folder_that_somebody_removes_is_written_anew(tmp_path, monkeypatch):
    folder = tmp_path / "cache"
    with Process(folder) as first:
        first.put(x=1)
        first.saver.wait()
        looked, locked = threading.Event(), first.saver._locked
        monkeypatch.setattr(first.saver, "_locked", lambda: looked.wait(30) and locked())  # its next attempt
        shutil.rmtree(folder)
        first.put(y=2)
        with pytest.raises(NotSaved, match="the file was removed"):
            first.saver.wait()
        assert "the file was removed" in first.conditions[0]
        looked.set()
        eventually(lambda: not first.conditions)
        first.saver.wait()
    with Process(folder) as second:
        assert second.values() == {"x": 1, "y": 2}


def test_a_close_that_the_disk_cuts_short_is_logged(tmp_path, monkeypatch, caplog):
    answers = threading.Event()
    save = change_log_file.ChangeLogFile.save
    monkeypatch.setattr(
        change_log_file.ChangeLogFile, "save", lambda *given, **more: answers.wait(30) and save(*given, **more)
    )
    with Process(tmp_path) as first:
        first.put(x=1)
        first.saver.close(timeout=0.01)
        assert "the last changes may be missing" in caplog.text
        answers.set()


def test_a_folder_that_cannot_be_made_is_a_condition(tmp_path):
    (tmp_path / "file").write_text("")
    with Process(tmp_path / "file" / "cache") as first:
        first.put(x=1)
        assert "the cache is not saved" in first.conditions[0]


def test_a_log_with_many_outdated_rows_is_written_anew(tmp_path, monkeypatch):
    monkeypatch.setattr(change_log_file, "_SLACK_BYTES", 20_000)
    monkeypatch.setattr(TIMEOUTS, "log_save_s", 0.001)
    with Process(tmp_path) as first:
        for i in range(100):
            first.put(x=f"{i}" * 1_000)
            eventually(lambda: not first.replica.persistence.unsaved((0, 0)))
    assert (tmp_path / "cache.db").stat().st_size < 100_000
    assert b"11" * 500 not in (tmp_path / "cache.db").read_bytes(), "deleted values are wiped"


def test_entries_of_a_folder_that_is_read_only_are_there_all_the_same(tmp_path):
    with Process(tmp_path) as first:
        first.put(x=1)
    (tmp_path / "lock").unlink()
    (tmp_path / "lock").mkdir()  # the user root may write everywhere, so no mode would do
    with Process(tmp_path) as second:
        assert second.values() == {"x": 1}
        assert second.continues
        assert "the cache is not saved" in second.conditions[0]


def test_a_safe_change_returns_when_it_is_on_disk(tmp_path, monkeypatch):
    monkeypatch.setattr(TIMEOUTS, "log_save_s", 60)
    with Process(tmp_path) as first:
        first.put(x=1)
        first.saver.wait()
        for suffix in ("", "-wal"):
            (tmp_path / "copy").mkdir(exist_ok=True)
            (tmp_path / "copy" / f"cache.db{suffix}").write_bytes((tmp_path / f"cache.db{suffix}").read_bytes())
        with Process(tmp_path / "copy") as second:
            assert second.values() == {"x": 1}


def test_a_safe_change_that_cannot_be_saved_raises(tmp_path):
    with Process(tmp_path), Process(tmp_path) as second:
        second.put(x=1)
        with pytest.raises(NotSaved, match="another process"):
            second.saver.wait()


def test_another_process_takes_over_the_folder_within_a_second(tmp_path, monkeypatch):
    monkeypatch.setattr(TIMEOUTS, "log_retry_s", 60)
    with Process(tmp_path) as first, Process(tmp_path) as second:
        assert second.saver.state == "standby"
        first.saver.close()
        second.put(x=1)
        eventually(lambda: second.saver.state == "saving")


def test_values_written_after_a_clear_of_their_namespace_are_there_when_the_start_returns(tmp_path):
    with Process(tmp_path) as first:
        first.put(**{"page:1": "old"})
        with first.lock:
            first.replica.operations.clear_namespace("page", first.clock.reading())
        first.put(**{"page:1": "new"})
    with Process(tmp_path) as second:
        entry = second.replica.table.visible("page:1")
        assert entry is not None
        assert entry[VALUE] == "new"


def test_changes_while_the_entries_are_copied_for_a_new_file_are_in_it(tmp_path, monkeypatch):
    first = Process(tmp_path)
    first.put(**{f"key {number}": number for number in range(2_000)})
    next_entries = log_compaction.Compaction.next_entries

    def change_between(*arguments):
        piece = next_entries(*arguments)
        if "key 0" in piece:
            first.put(**{"key 0": "copied before", "key 1999": "copied after", "new": 1})
            first.replica.operations.delete("key 1", first.clock.reading())
        return piece

    monkeypatch.setattr(log_compaction, "_PIECE_ENTRIES", 500)
    monkeypatch.setattr(log_compaction.Compaction, "next_entries", change_between)
    with first:
        first.saver.wait()
        monkeypatch.undo()
    with Process(tmp_path) as second:
        assert first.values()["key 0"] == "copied before"
        assert dict(second.replica.table.entries) == dict(first.replica.table.entries)
        assert second.continues


def test_a_clear_that_has_left_no_entry_outlives_a_restart(tmp_path):
    settings = {"listen": None, "control": False, "path": tmp_path, "clock": FakeClock()}
    with Node(**settings) as node:
        node["price"] = 1
        node.clear()
    with Node(**settings, source_lag=30) as node:
        assert node.get_or_set("price", 1, ttl="1h") == 1
        assert node.ttl("price") == 30
