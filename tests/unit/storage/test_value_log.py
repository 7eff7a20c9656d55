"""The value log writes a value once, keeps what is used, and says what it loses."""

import os
import re
from contextlib import closing
from types import SimpleNamespace

import pytest

from crdtcache import Node
from crdtcache.core.entry import live_entry
from crdtcache.node import assembly_of
from crdtcache.process.files import RandomAccessFile
from crdtcache.storage import evicted_values
from crdtcache.storage.change_log import change_log_file
from crdtcache.storage.change_log.change_log_file import ChangeLogFile
from crdtcache.storage.saving import log_compaction
from crdtcache.storage.value_log import bulk_reader
from crdtcache.storage.value_log.disk_watch import DiskWatch
from crdtcache.storage.value_log.log import ValueLog
from crdtcache.storage.value_log.segment_file import segments_in
from crdtcache.storage.value_log.value_cleaner import Cleaner
from crdtcache.telemetry.condition_reports import Conditions
from crdtcache.timeouts import TIMEOUTS
from tests.unit.storage.support import Process
from tests.waiting import eventually


def node_at(folder, **settings):
    return Node(listen=None, control=False, path=folder, **settings)


def save(node):
    assembly_of(node).roles.disk.wait()


def kinds(node):
    return [each["kind"] for each in node.status()["condition_records"]]


def bytes_in(folder):
    return sum(path.stat().st_size for path in segments_in(folder / "values"))


@pytest.fixture
def written(monkeypatch):
    """The sizes of all writes to the two logs."""
    sizes = []
    to_segment = RandomAccessFile.write
    to_log = ChangeLogFile._write
    monkeypatch.setattr(RandomAccessFile, "write", lambda *given: sizes.append(len(given[1])) or to_segment(*given))
    monkeypatch.setattr(ChangeLogFile, "_write", lambda *given: sizes.append(len(given[2])) or to_log(*given))
    return sizes


@pytest.mark.parametrize("size", [20, 2_000, 50_000])
def test_a_value_is_written_once_and_reads_write_nothing(tmp_path, written, size):
    values = {number: os.urandom(size) for number in range(60)}
    with node_at(tmp_path, maxsize=10) as node:
        node.update(values)
        assert {key: node.fetch(key, timeout=60) for key in values} == values
        for key in values:
            node.touch(key, "1h")
        save(node)
        assert sum(written) < len(values) * (size + 300)
        written.clear()
        assert {key: node.fetch(key, timeout=60) for key in values} == values
        save(node)
        assert written == []


def test_values_that_are_read_or_in_memory_outlast_many_turns_of_the_disk(tmp_path):
    with node_at(tmp_path, maxsize=20, max_disk_bytes=300_000, durability="safe") as node:
        node.update(dict.fromkeys(["hot", "regular", "unused"], "x" * 500))
        for turn in range(100):
            node.update({(turn, each): bytes(1_000) for each in range(10)})
            assert node.get("hot")
            assert turn % 8 or node.fetch("regular")
        assert node.fetch("unused") is None
    assert bytes_in(tmp_path) < 400_000
    with node_at(tmp_path, maxsize=20) as node:
        assert node.get("hot") == node.fetch("regular") == "x" * 500


def test_one_key_that_keeps_changing_displaces_no_evicted_value(tmp_path):
    idle = {number: os.urandom(1_000) for number in range(150)}
    with node_at(tmp_path, maxsize=5, max_disk_bytes=300_000, durability="safe") as node:
        node.update(idle)
        for _ in range(50):
            node["report"] = os.urandom(20_000)
        assert {key: node.fetch(key) for key in idle} == idle


def test_the_values_in_use_are_in_memory_when_the_start_returns(tmp_path):
    with node_at(tmp_path, maxsize=10) as node:
        node.update(dict.fromkeys(range(100), "x" * 500))
        save(node)
        assert all(map(node.fetch, range(0, 100, 10)))
    with node_at(tmp_path, maxsize=10) as node:
        node["one more"] = 1
        assert set(node) == {*range(10, 100, 10), "one more"}


def test_a_value_stays_until_the_write_that_replaces_it_is_saved(tmp_path, monkeypatch):
    monkeypatch.setattr(TIMEOUTS, "erase_s", -1)
    process = Process(tmp_path)
    process.put(key="saved")
    saved = process.replica.table.entries["key"]
    process.put(key="unsaved")
    with closing(ValueLog(tmp_path, 10**6)) as values:
        values.add([("key", saved)])
        for unsaved, found in (["key"], saved), ([], None):
            cleaner = Cleaner(values, process.parts, 10**6, unsaved.__contains__)
            assert all(cleaner.sweep_step() for _ in range(3))
            assert values.read("key", saved) == found


def test_copies_from_a_member_are_older_than_all_other_values_and_displace_none(tmp_path):
    with closing(ValueLog(tmp_path, 100_000)) as values:
        values.add([("own", live_entry(1, 1, 0, "mine"))])
        taken = [values.add_older([(number, live_entry(1, 2, 0, bytes(30_000)))]) for number in range(4)]
    assert taken == [True, True, True, False]
    assert [b"mine" in path.read_bytes() for path in segments_in(tmp_path / "values")] == [False] * 3 + [True]


def test_no_damaged_byte_of_a_segment_gives_a_wrong_value(tmp_path):
    entries = {key: live_entry(64 + key, 1, 0, str(key) * 2_000) for key in range(3)}
    with closing(ValueLog(tmp_path, 0, 1)) as values:
        values.add(entries.items())
    [path] = segments_in(tmp_path / "values")
    whole = path.read_bytes()
    for place in [*range(120), *range(120, len(whole), 37)]:
        path.write_bytes(whole[:place] + bytes([whole[place] ^ 0x81]) + whole[place + 1 :])
        with closing(ValueLog(tmp_path, 0, 1)) as values:
            found = [values.read(*pair) for pair in entries.items()]
        assert all(each in (entry, None) for each, entry in zip(found, entries.values(), strict=True))
        assert found.count(None) <= 1 or place < 12, "only the header concerns several values"


def test_a_damaged_value_is_a_miss_and_a_condition(tmp_path):
    with node_at(tmp_path) as node:
        node.update(first="a" * 500, second="b" * 500)
    [path] = segments_in(tmp_path / "values")
    path.write_bytes(path.read_bytes().replace(b"aaaaa", b"aaxaa", 1))
    with node_at(tmp_path) as node:
        assert (node.fetch("first"), node.get("second")) == (None, "b" * 500)
        eventually(lambda: kinds(node) == ["disk-loss"])


def test_a_burst_that_the_disk_cannot_follow_is_a_condition(tmp_path, monkeypatch):
    monkeypatch.setattr(evicted_values, "_WAITING_BYTES", 10_000)
    with node_at(tmp_path, maxsize=5) as node:
        node.set_many(dict.fromkeys(range(200), bytes(5_000)))
        eventually(lambda: kinds(node) == ["disk-loss"])


@pytest.mark.thorough
def test_the_memory_that_the_condition_names_fills_the_disk(tmp_path):
    def fill(node):
        for first in range(0, 6_000, 100):
            node.update(dict.fromkeys(range(first, first + 100), "x" * 300))

    settings = {"max_disk_bytes": 2_000_000, "maxsize": 100, "durability": "safe"}
    with node_at(tmp_path / "small", max_bytes=400_000, **settings) as node:
        fill(node)
        eventually(lambda: "disk-keys" in kinds(node))
        [needed] = re.findall(r"max_bytes=(\w+) on all", " ".join(node.status()["conditions"]))
    with node_at(tmp_path / "large", max_bytes=needed, **settings) as node:
        fill(node)
        assert all(map(node.fetch, range(500, 6_000, 10)))
        assert kinds(node) == []


@pytest.mark.parametrize(("keys", "expected"), [(50, ["disk-keys"]), (200, [])])
def test_a_disk_that_is_still_filling_asks_for_memory_only_if_all_keys_would_not_fill_it(tmp_path, keys, expected):
    with node_at(tmp_path / "old", maxsize=10) as node, closing(ValueLog(tmp_path, 200_000)) as new:
        node.update(dict.fromkeys(range(keys), "x" * 1_000))
        disk = assembly_of(node).roles.disk
        new.add([(key, disk._node.replica.table.entries[key]) for key in node])
        watch = DiskWatch(disk.disk_values, new, disk._node.replica, conditions := Conditions())
        disk._node.replica.report.journal.shed += 1
        watch.check()
        assert [each.kind for each in conditions.current()] == expected


def test_key_gc_keeps_an_old_key_that_was_read_in_memory_until_lately(tmp_path):
    with node_at(tmp_path, maxsize=20, max_bytes=200_000) as node:
        node.update(session="Ada", unused="Bob")
        for number in range(10_000):
            node[number] = number
            assert number > 300 or node.get("session")
            if node.stats()["forgotten"]:
                break
        assert (node.fetch("session"), node.fetch("unused")) == ("Ada", None)


def test_a_compaction_is_spread_over_many_saves_which_take_new_writes_along(tmp_path, monkeypatch):
    with Process(tmp_path) as first:
        first.put(**{f"key {number}": number for number in range(1_000)})
    saves = []
    save_rows = ChangeLogFile.save

    def write_during_each(database, rows, *more, **named):
        rows = list(rows)
        saves.append(b"".join(rows))
        second.put(latest=f"write {len(saves)}.")
        return save_rows(database, rows, *more, **named)

    monkeypatch.setattr(log_compaction, "_PIECE_ENTRIES", 100)
    monkeypatch.setattr(change_log_file.ChangeLogFile, "needs_compaction", property(lambda _: not saves))
    monkeypatch.setattr(ChangeLogFile, "save", write_during_each)
    second = Process(tmp_path)
    with second:
        eventually(lambda: len(saves) > 10)
    assert [rows.count(b"key ") for rows in saves[:10]] == [100] * 10
    assert all(b"write %d." % number in saves[number] for number in range(1, 10))


def test_a_compaction_waits_for_the_end_of_a_bulk_transfer(tmp_path, monkeypatch):
    with Process(tmp_path) as first:
        first.put(old=1)
    saves = []
    save_rows = ChangeLogFile.save

    def write_during_each(database, rows, *more, **named):
        rows = list(rows)
        saves.append(b"".join(rows))
        second.put(latest=len(saves))
        return save_rows(database, rows, *more, **named)

    second = Process(tmp_path)
    monkeypatch.setattr(second.replica.persistence, "is_catching_up", lambda: len(saves) < 3)
    monkeypatch.setattr(ChangeLogFile, "needs_compaction", property(lambda _: 0 < len(saves) < 5))
    monkeypatch.setattr(ChangeLogFile, "save", write_during_each)
    with second:
        second.put(latest=0)
        while len(saves) < 5:
            second.saver.wait()
    assert [b"old" in rows for rows in saves[:5]] == [False] * 4 + [True]


def test_a_bulk_transfer_that_never_ends_does_not_let_overwrites_fill_the_disk(tmp_path, monkeypatch):
    sizes = []
    save_rows = ChangeLogFile.save

    def overwrite():
        process.put(**{f"key {number}": os.urandom(50) for number in range(500)})

    def overwrite_during_each(database, rows, *more, **named):
        rows = list(rows)
        sizes.append(database.size)
        if len(sizes) < 30:
            overwrite()
        return save_rows(database, rows, *more, **named)

    process = Process(tmp_path)
    monkeypatch.setattr(process.replica.persistence, "is_catching_up", lambda: True)
    monkeypatch.setattr(change_log_file, "_SLACK_BYTES", 0)
    monkeypatch.setattr(ChangeLogFile, "save", overwrite_during_each)
    with process:
        overwrite()
        for _ in range(30):
            process.saver.wait()
    assert sizes[29] < 2 * max(sizes[:10])


@pytest.mark.parametrize(("maxsize", "sizes"), [(40, [5, 500, 500]), (15, [500] * 3), (15, [5] * 3)])
def test_a_restart_keeps_the_order_of_use(tmp_path, maxsize, sizes):
    by_use = [7 * number % 40 for number in range(40)]
    with node_at(tmp_path, maxsize=40) as node:
        node.update({key: "x" * sizes[key % 3] for key in range(40)})  # small values stay in the change log
        node.get_many(by_use)
    with node_at(tmp_path, maxsize=maxsize) as node:
        assert list(node) == by_use[-maxsize:]


@pytest.mark.parametrize(("cached", "requests"), [(b"", 100), (b"x", 0)])
def test_a_start_reads_ahead_only_what_the_page_cache_lacks(tmp_path, monkeypatch, cached, requests):
    with node_at(tmp_path) as node:
        node.update(dict.fromkeys(range(100), "x" * 500))
    offsets = set()
    monkeypatch.setattr(bulk_reader, "native", SimpleNamespace(extension=None))  # which would make the requests itself
    monkeypatch.setattr(RandomAccessFile, "read_cached", lambda *_: cached)
    monkeypatch.setattr(RandomAccessFile, "read_ahead", lambda file, size, offset: offsets.add((file, offset)))
    with node_at(tmp_path) as node:
        assert (len(node), len(offsets)) == (100, requests)


@pytest.mark.parametrize("max_disk_bytes", ["1GB", 0])
@pytest.mark.parametrize("policy", ["lru", "sieve"])
def test_a_restart_keeps_the_values_in_memory_that_were_read_back(tmp_path, policy, max_disk_bytes):
    with node_at(tmp_path, maxsize=20, policy=policy) as node:
        node.update(dict.fromkeys(range(100), "x" * 200))
        save(node)
        for key in range(45):
            assert node.fetch(key) == "x" * 200
        in_memory = set(node)
    with node_at(tmp_path, maxsize=20, policy=policy, max_disk_bytes=max_disk_bytes) as node:
        assert set(node) == in_memory
