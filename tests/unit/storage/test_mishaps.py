"""A removed lock, a slow disk, a fork at a bad moment, or no thread: no entry is lost, and no deleted one returns."""

import shutil
import signal
import sqlite3
import threading
from contextlib import closing

import pytest

from crdtcache.errors import NotSaved
from crdtcache.node import Node
from crdtcache.storage.change_log import change_log_file
from crdtcache.storage.sqlite_file import SqliteFile
from tests.node_clock import FakeClock
from tests.unit.storage.support import Process


def test_entries_of_a_killed_process_are_read_from_a_folder_that_is_read_only(tmp_path):
    killed = tmp_path / "killed"
    with Process(tmp_path / "running") as first:
        first.put(x=1)
        first.saver.wait()
        shutil.copytree(tmp_path / "running", killed)
    (killed / "lock").unlink()
    (killed / "lock").mkdir()
    with Process(killed) as second:
        assert second.values() == {"x": 1}


def test_deleted_keys_stay_deleted_if_no_key_is_left(tmp_path):
    """An empty map was not saved, so the file kept what it had before."""
    clock = FakeClock()
    with Node(listen=None, control=False, path=tmp_path, clock=clock) as first:
        first["a"] = 1
    with Node(listen=None, control=False, path=tmp_path, clock=clock) as second:
        second["b"] = 2
    del second["a"], second["b"]
    clock.tick(600)  # the deletes are forgotten
    assert len(second) == second.stats()["dead"] == 0
    with second:
        pass
    with Node(listen=None, control=False, path=tmp_path, clock=clock) as third:
        assert list(third) == []


def test_a_folder_of_another_cluster_is_left_as_it_is(tmp_path):
    """The second service showed the entries of the first, and sent them to its own cluster."""
    with Node(listen=None, control=False, path=tmp_path, cluster="shop") as first:
        first["a"] = 1
    with Node(listen=None, control=False, path=tmp_path, cluster="admin") as second:
        assert list(second) == []
        assert "set another `path=`" in " ".join(second.status()["conditions"])
    with Node(listen=None, control=False, path=tmp_path, cluster="shop") as third:
        assert dict(third) == {"a": 1}


def test_a_folder_of_the_first_release_is_used_and_marked(tmp_path):
    """It does not name its cluster, and must not be taken for the folder of another."""
    with Node(listen=None, control=False, path=tmp_path) as first:
        first["a"] = 1
    with closing(sqlite3.connect(tmp_path / "cache.db")) as file:
        file.execute("PRAGMA application_id = 0")
    with Node(listen=None, control=False, path=tmp_path, durability="safe") as second:
        second["b"] = 2
    with Node(listen=None, control=False, path=tmp_path, cluster="admin") as other:
        assert other.status()["disk"] == "failing"
    with Node(listen=None, control=False, path=tmp_path) as third:
        assert dict(third) == {"a": 1, "b": 2}


def test_a_start_waits_for_the_thread_that_a_slow_disk_keeps(tmp_path, monkeypatch):
    """The former thread still has the folder's lock, without which the new one can save nothing."""
    answers, save = threading.Event(), change_log_file.ChangeLogFile.save
    with Process(tmp_path) as process:
        process.put(x=1)
        process.saver.wait()
        monkeypatch.setattr(
            change_log_file.ChangeLogFile, "save", lambda *args, **more: answers.wait() and save(*args, **more)
        )
        process.put(x=2)
        process.saver.close(0.05)
        threading.Timer(0.1, answers.set).start()
        process.saver.start(lambda: None)
        process.put(x=3)
        process.saver.wait()


@pytest.mark.skipif(not hasattr(signal, "pthread_kill"), reason="no signal reaches one thread here")
def test_a_node_starts_again_after_ctrl_c_in_a_close_that_waits_for_the_disk(tmp_path, monkeypatch):
    """It stayed closed without a word. And its thread counted as ended, so the next one met its lock for good."""
    answers, save, main = threading.Event(), change_log_file.ChangeLogFile.save, threading.get_ident()
    monkeypatch.setattr(
        change_log_file.ChangeLogFile, "save", lambda *args, **more: answers.wait() and save(*args, **more)
    )
    with Node(listen=None, control=False, path=tmp_path) as node:
        node["a"] = 1
        interrupt = threading.Timer(0.1, signal.pthread_kill, (main, signal.SIGINT))
        threading.Thread(target=lambda: node._lifecycle.disk._closing.wait(30) and interrupt.start()).start()
        with pytest.raises(KeyboardInterrupt):
            node.close()
        threading.Timer(0.2, answers.set).start()
        assert node.start().running
        node._lifecycle.disk.wait()


def test_a_safe_change_raises_if_there_is_no_thread_to_save_it(tmp_path, monkeypatch):
    def refuse(_: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(threading.Thread, "start", refuse)
    with Process(tmp_path) as process:
        assert process.saver.state == "failing"
        with pytest.raises(NotSaved, match="new thread"):
            process.saver.wait()


def test_a_safe_change_in_a_forked_child_waits_whatever_its_parent_waited_for(tmp_path):
    child = Process(tmp_path)
    child.saver._waiting[threading.get_ident()] = None  # systems give the numbers of threads again
    child.saver.after_fork()
    with Process(tmp_path), child, pytest.raises(NotSaved):
        child.saver.wait()


def test_no_process_forks_while_sqlite_opens_a_file(tmp_path, monkeypatch):
    """A child had a locked mutex of SQLite, and waited for ever when it used SQLite."""
    still, stored, connect = threading.RLock(), [], sqlite3.connect
    monkeypatch.setattr(
        sqlite3, "connect", lambda *args, **more: stored.append(still._is_owned()) or connect(*args, **more)
    )
    SqliteFile(tmp_path / "cache.db", still).close()
    assert stored == [True]
