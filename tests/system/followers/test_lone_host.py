"""The only replica is killed during an import. A disk loses no write, and without one the wait reports the loss."""

import threading
import time

import pytest

from crdtcache import Node
from crdtcache.cache.state import write_window
from crdtcache.followers.protocol import write_queue
from crdtcache.storage.change_log.change_log_file import ChangeLogFile
from crdtcache.testing import Simulation, sleep
from crdtcache.timeouts import TIMEOUTS
from tests.waiting import LIMIT_S

KEYS = [f"price:{number}" for number in range(1_000)]
STEP = 8 * write_window.WRITE_COST


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr(write_queue, "_KEPT_BYTES", write_queue._KEPT_BYTES * STEP // write_window._STEP)
    monkeypatch.setattr(write_window, "_STEP", STEP)


def lone_host(**settings):
    return Simulation(lambda cache: cache, 1, one_copy_per_host="process", maxsize=None, **settings)


def write(cache, keys):
    cache.set_many(dict.fromkeys(keys, "new" * 1_000))
    time.sleep(0.01)  # the replica applies them, but saves only twice a second


def is_confirmed(cache):
    return cache.wait_replicated(to="region", timeout=20).ok


def interrupted_import(sim):
    sim.call(write, KEYS[:900])
    sim.fault("kill", "node-1", 1, process="replica")
    sim.call(write, KEYS[900:])
    return sim.call(is_confirmed), sim.call(lambda cache: len(cache.get_many(KEYS)))


def test_a_worker_keeps_its_writes_until_they_are_saved():
    with lone_host(path="cache") as sim:
        assert interrupted_import(sim) == (True, len(KEYS))


def test_without_a_disk_one_wait_reports_the_loss():
    with lone_host() as sim:
        is_ok, count = interrupted_import(sim)
        assert count < len(KEYS)
        assert not is_ok
        assert sim.call(is_confirmed)


@pytest.mark.parametrize(("settings", "is_kept"), [({"path": "cache"}, True), ({}, False)])
def test_an_old_write_counts_as_lost_only_without_a_disk(settings, is_kept):
    with lone_host(**settings) as sim:
        sim.call(write, KEYS[:1])
        sleep(15)
        sim.fault("kill", "node-1", 1, process="replica")
        assert sim.call(is_confirmed) is is_kept
        assert sim.call(lambda cache: cache.wait_ready(20) and cache.fetch(KEYS[0]) is not None) is is_kept


@pytest.mark.parametrize("is_killed_later", [False, True])
def test_a_paused_worker_hears_of_a_loss_only_when_its_replica_is_replaced(is_killed_later):
    with lone_host() as sim:
        sim.call(write, KEYS[:1])
        sleep(15)
        sim.fault("stall", "node-1", 6, process=0)
        sleep(8)
        assert sim.call(is_confirmed)
        if is_killed_later:
            sim.call(lambda cache: cache.set("late", 1))
            sim.fault("kill", "node-1", 1, process="replica")
        assert sim.call(is_confirmed) is not is_killed_later


@pytest.mark.slow
def test_writers_go_on_long_before_a_hanging_disk_counts_as_failing(tmp_path, monkeypatch):
    answers = threading.Event()
    save = ChangeLogFile.save
    with (
        Node(listen="127.0.0.1:0", path=tmp_path, control=False) as replica,
        Node([replica.status()["address"]], follow=True, control=False) as worker,
    ):
        assert worker.wait_ready(LIMIT_S)
        monkeypatch.setattr(TIMEOUTS, "silent_disk_s", 0.1)
        monkeypatch.setattr(ChangeLogFile, "save", lambda *given, **named: answers.wait(60) and save(*given, **named))
        try:
            worker.set_many(dict.fromkeys(KEYS, "new"))
            assert replica.status()["disk"] == "saving"
        finally:
            answers.set()
