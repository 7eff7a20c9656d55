"""What the disk keeps when descriptors, room or sectors fail it."""

import errno
import os
import shutil
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest

from crdtcache.core.entry import live_entry
from crdtcache.node import assembly_of
from crdtcache.process.files import RandomAccessFile
from crdtcache.storage.value_log.log import ValueLog
from crdtcache.storage.value_log.segment_file import Segment, encode_record, id_of, segments_in
from crdtcache.storage.value_log.value_keeper import DiskRoom
from crdtcache.timeouts import TIMEOUTS
from tests.unit.storage.test_value_log import bytes_in, kinds, node_at, save
from tests.waiting import eventually


def store(node, keys, size=2_000):
    keys = list(keys)
    for first in range(0, len(keys), 10):
        node.update(dict.fromkeys(keys[first : first + 10], bytes(size)))
        save(node)
        eventually(lambda: not is_overfull(node))  # the cleaner runs only after the save is confirmed


def is_overfull(node):
    values = assembly_of(node).roles.disk.disk_values._values
    return values is not None and values.size > values.most_bytes


def lost(node, keys):
    return [key for key in keys if node.fetch(key, timeout=60) is None]


def descriptors_in(folder):
    count = 0
    for link in Path("/proc/self/fd").iterdir():
        with suppress(OSError):
            count += link.readlink().is_relative_to(folder)
    return count


@pytest.mark.skipif(not Path("/proc/self/fd").exists(), reason="it counts the descriptors in /proc")
@pytest.mark.parametrize(("count", "outdated"), [(1_000, 0), (120, 3)])
def test_many_segments_take_a_hundred_descriptors_and_wasteful_ones_are_merged(tmp_path, count, outdated):
    with node_at(tmp_path) as node:
        node.update(dict.fromkeys(range(count), "x" * 100))
    shutil.rmtree(tmp_path / "values")
    (tmp_path / "values").mkdir()
    for key, entry in entries_of(node).items():
        with closing(Segment(tmp_path / f"values/1{key:07x}", os.O_RDWR | os.O_CREAT)) as segment:
            versions = [*(live_entry(stamp, 1, 0, "y" * 100) for stamp in range(outdated)), entry]
            segment.begin(len(versions))
            segment.append([(id_of(key, each), encode_record(key, each[:2], each[-1])) for each in versions])
    with node_at(tmp_path, maxsize=10) as node:
        store(node, ["new"])
        assert lost(node, range(count)) == []
        eventually(lambda: not outdated or len(segments_in(tmp_path / "values")) <= 96)
        assert descriptors_in(tmp_path) <= 104
    assert descriptors_in(tmp_path) == 0


def entries_of(closed_node):
    return dict(assembly_of(closed_node).roles.disk._node.replica.table.entries)


def test_large_values_do_not_make_the_segments_of_small_ones_tiny(tmp_path):
    with closing(ValueLog(tmp_path, 10**9)) as values:
        values.add((f"report {number}", live_entry(1, 1, 0, bytes(1_000_000))) for number in range(8))
        values.add((number, live_entry(1, 1, 0, "price")) for number in range(1))
        values.add((number, live_entry(1, 1, 0, "price")) for number in range(1, 1_000))
        assert len(values.segments) == 3


@pytest.mark.parametrize("recovers", [True, False])
@pytest.mark.parametrize("name", ["lock", "cache.db", "10000002"])
def test_a_start_that_cannot_open_a_file_loses_nothing(tmp_path, monkeypatch, name, recovers):
    def refusing(path, *more, real=os.open, **named):
        if Path(path).name in refused:
            raise OSError(errno.EMFILE, "Too many open files")
        return real(path, *more, **named)

    settings = {"maxsize": 10, "max_disk_bytes": 500_000}
    with node_at(tmp_path, **settings) as node:
        store(node, range(40))
        store(node, range(40, 45), size=5)
    refused = {name}
    monkeypatch.setattr(os, "open", refusing)
    monkeypatch.setattr(TIMEOUTS, "log_retry_s", 0.01)
    with node_at(tmp_path, **settings) as node:
        assert kinds(node) == ["disk"]
        if recovers:  # otherwise these writes would leave the folder outdated
            node.update(dict.fromkeys(range(100, 130), "evicts what the start has read"))
            node.delete(0)
            eventually(assembly_of(node).roles.disk.commit())
            refused.clear()
            eventually(lambda: node.status()["disk"] == "saving")
            assert lost(node, range(45)) == [0]
    refused.clear()
    with node_at(tmp_path, **settings) as node:
        assert lost(node, range(1, 45)) == []


@pytest.fixture
def unreadable(monkeypatch):
    """The offsets at which reads fail, by the inode of their file."""
    offsets = {}

    def read(file, size, offset, real=RandomAccessFile.read):
        bad = offsets.get(os.fstat(file._descriptor).st_ino, range(0))
        if offset < bad.stop and bad.start < offset + size:
            raise OSError(errno.EIO, "Input/output error")
        return real(file, size, offset)

    monkeypatch.setattr(RandomAccessFile, "read", read)
    monkeypatch.setattr(TIMEOUTS, "log_save_s", 0.01)
    return offsets


@pytest.mark.parametrize(("offset", "most_lost"), [(9_000, 3), (20, 16)], ids=["records", "slots"])
def test_an_unreadable_sector_costs_only_its_values(tmp_path, monkeypatch, unreadable, offset, most_lost):
    with node_at(tmp_path, maxsize=5, max_disk_bytes=1_000_000) as node:
        store(node, range(60))
        oldest = segments_in(tmp_path / "values")[0]
        with oldest.open("rb"):  # so that no new segment gets its inode
            unreadable[oldest.stat().st_ino] = range(offset, offset + 1)
            monkeypatch.setattr(TIMEOUTS, "erase_s", -1)
            eventually(lambda: not oldest.exists() and kinds(node) == ["disk-loss"])
            assert 0 < len(lost(node, range(60))) <= most_lost


def test_a_disk_that_fails_all_reads_for_a_while_loses_nothing(tmp_path, monkeypatch, unreadable):
    with node_at(tmp_path, maxsize=5, max_disk_bytes=1_000_000) as node:
        store(node, range(60))
        unreadable.update({path.stat().st_ino: range(10**9) for path in segments_in(tmp_path / "values")})
        monkeypatch.setattr(TIMEOUTS, "erase_s", -1)
        eventually(lambda: kinds(node) == ["disk"])
        unreadable.clear()
        assert lost(node, range(60)) == []


@pytest.fixture(params=["limit", "volume"])
def small_disk(request, tmp_path, monkeypatch):
    """The settings of a node with room for about 400 values of `store`."""
    if request.param == "limit":
        return {"maxsize": 10, "max_disk_bytes": 800_000}
    monkeypatch.setattr(DiskRoom, "left", lambda _: 900_000 - bytes_in(tmp_path))
    return {"maxsize": 10}


def test_deleted_values_displace_no_live_ones_after_a_restart(tmp_path, small_disk):
    with node_at(tmp_path, **small_disk) as node:
        store(node, range(300))
        node.delete_many(range(1, 300, 2))
    with node_at(tmp_path, **small_disk) as node:
        store(node, range(300, 500))
        assert lost(node, [*range(0, 300, 2), *range(300, 500)]) == []


@pytest.mark.parametrize("restarts", [0, 1, 2])
def test_a_full_disk_keeps_the_values_in_use(tmp_path, small_disk, restarts):
    with ExitStack() as nodes:
        node = nodes.enter_context(node_at(tmp_path, **small_disk))
        store(node, range(340))
        assert lost(node, range(0, 40, 2)) == []
        store(node, range(340, 360))
        for _ in range(restarts):
            node.close()
            node = nodes.enter_context(node_at(tmp_path, **small_disk))
        store(node, range(360, 500))
        assert lost(node, range(40)) == list(range(1, 40, 2))


@pytest.mark.parametrize("content", [b"", b"cut", b"\xff" * 1_001])
def test_a_damaged_file_of_uses_does_no_harm(tmp_path, content):
    with node_at(tmp_path, maxsize=10, max_disk_bytes=100_000) as node:
        store(node, range(40))
    (tmp_path / "values/uses").write_bytes(content)
    with node_at(tmp_path, maxsize=10, max_disk_bytes=100_000) as node:
        store(node, range(40, 120))
        assert lost(node, [0, *range(90, 120)]) == [0]
        assert kinds(node) == []


@pytest.mark.parametrize("max_disk_bytes", [0, "1GB"], ids=["rollback", "restart"])
def test_values_that_an_upgrade_has_left_in_both_logs_displace_no_later_ones(tmp_path, max_disk_bytes):
    with node_at(tmp_path, maxsize=20, max_disk_bytes=0) as node:
        store(node, range(20))
    with closing(ValueLog(tmp_path, 10**9)) as values:
        values.add(entries_of(node).items())
    with node_at(tmp_path, maxsize=20) as node:
        store(node, range(20, 100))
    with node_at(tmp_path, maxsize=20, max_disk_bytes=max_disk_bytes) as node:
        assert list(node) == list(range(80, 100))
