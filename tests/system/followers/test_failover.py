"""A worker that has lost its replica follows a neighbour (N14), and nobody waits for a replica that is dead."""

import asyncio
import sys
import time

import pytest

from crdtcache import LockError, __version__
from crdtcache.contrib.sessions import Sessions
from crdtcache.core.follower_relay import FollowerRelay
from crdtcache.followers import failover
from crdtcache.runtime.roles import Roles
from crdtcache.server.http.metrics import exposition
from crdtcache.testing import Simulation, sleep


def hosts(n=2, **settings):
    return Simulation(lambda cache: cache, n, **{"one_copy_per_host": "process", "path": "data", **settings})


def neighbour(cache):
    return cache.status()["host"]["neighbour"]


def replica(cache):
    return cache.status()["host"]["full_node"]


def confirmed(cache, change, *arguments):
    result = change(*arguments)
    assert cache.wait_replicated(to="region", timeout=5).ok
    return result


def await_true(sim, check, at, **where):
    for _ in range(1_000):
        if sim.call(check, at=at, **where):
            return
        sleep(0.005)
    raise AssertionError(f"{check.__name__} is still false")


def kill_and_hold(sim, host, seconds):
    """Kill a replica, and stall its successor before that serves."""
    sim.fault("kill", host, 0.001, process="replica")
    await_true(sim, neighbour, host)
    sim.fault("stall", host, seconds, process="replica")


def timed(cache, work):
    began_s = time.monotonic()
    return work(cache), time.monotonic() - began_s


def takes_lock(cache, timeout=0):
    try:
        cache.lock("job", ttl=60, timeout=timeout).__enter__()
    except LockError:
        return False
    return True


def test_a_worker_reads_at_the_neighbour_says_so_and_returns():
    async def read_in_loop(cache):
        await asyncio.sleep(0)
        return await cache.afetch("key")

    with hosts() as sim:
        sim.call(lambda cache: confirmed(cache, cache.set, "key", 1), at="node-2")
        assert sim.call(neighbour, at="node-1") == ""
        kill_and_hold(sim, "node-1", 8)
        assert sim.call(read_in_loop, at="node-1") == 1
        sleep(1)
        status = sim.call(lambda cache: cache.status(), at="node-1")
        assert status["host"]["neighbour"] == sim.call(replica, at="node-2")
        assert status["ready"]
        assert any("on another host" in text for text in status["conditions"])
        assert f'crdtcache_at_neighbour{{node="{status["name"]}"}} 1' in exposition([status])
        sim.settle()
        sleep(2)
        status = sim.call(lambda cache: cache.status(), at="node-1")
        assert status["host"]["neighbour"] == ""
        assert f'crdtcache_at_neighbour{{node="{status["name"]}"}} 0' in exposition([status])


def test_a_worker_never_follows_another_region():
    with hosts(regions=["eu", "us"]) as sim:
        sim.fault("stall", "eu-1", 10, process="replica")
        for second in range(9):
            sleep(1)
            assert sim.call(neighbour, at="eu-1") == ""
            if second == 1:
                sim.fault("kill", "eu-1", 0.001, process=0)  # its successor knows only the seeds


def test_a_worker_that_starts_beside_a_stalled_replica_follows_the_neighbour():
    with hosts() as sim:
        sim.call(lambda cache: confirmed(cache, cache.set, "key", 1), at="node-2")
        sim.fault("stall", "node-1", 20, process="replica")
        sim.fault("kill", "node-1", 0.001, process=0)
        sleep(5)
        began_s = sim.now
        assert sim.call(lambda cache: (cache.get("key"), bool(neighbour(cache))), at="node-1") == (1, True)
        assert sim.now < began_s + 1


def test_the_workers_of_a_deploy_wait_for_their_own_replica():
    with hosts() as sim:
        sim.fault("deploy", "all", 1)
        sim.settle()
        assert not [record for record in sim.log if "on another host" in record.text]


def open_slowly(monkeypatch):
    """Let each replica pause between opening its socket and telling its starter."""
    open_to_host = Roles.open_to_host

    def open_and_pause(roles):
        open_to_host(roles)
        time.sleep(0.5)  # each of two workers may need a quarter of a second to look

    monkeypatch.setattr(Roles, "open_to_host", open_and_pause)


def test_the_socket_of_a_starting_replica_does_not_pass_for_a_crash(monkeypatch):
    open_slowly(monkeypatch)
    with hosts() as sim:
        sim.fault("deploy", "node-1", 1)
        sim.settle()
        assert not [record for record in sim.log if "on another host" in record.text]


def test_workers_that_start_after_a_kill_of_the_whole_service_follow_the_neighbour(monkeypatch):
    open_slowly(monkeypatch)
    with hosts(workers=2) as sim:
        for process in (0, 1, "replica"):
            sim.fault("kill", "node-1", 1, process=process)
        sim.settle()
        assert len([record for record in sim.log if "on another host" in record.text]) == 2


@pytest.mark.parametrize("stalls_neighbour", [False, True])
def test_a_worker_that_closes_beside_a_stalled_upstream_delivers_its_writes(stalls_neighbour):
    def write_and_close(cache):
        cache.set("key", 1)
        cache.close()

    with hosts(3) as sim:
        sim.fault("stall", "node-1", 25, process="replica")
        reader = "node-2"
        if stalls_neighbour:
            await_true(sim, neighbour, "node-1")
            is_second = sim.call(neighbour, at="node-1") == sim.call(replica, at="node-2")
            stalled, reader = ("node-2", "node-3") if is_second else ("node-3", "node-2")
            sim.fault("stall", stalled, 15, process="replica")
        sim.call(write_and_close, at="node-1")
        sleep(0.1)
        assert sim.call(lambda cache: cache.fetch("key"), at=reader) == 1
        assert not [record for record in sim.log if "unsent writes" in record.text]


def test_a_worker_whose_venv_was_removed_stays_at_home(monkeypatch):
    with hosts() as sim:
        monkeypatch.setattr(failover, "is_removed", lambda: True)
        monkeypatch.setitem(sys.modules, "crdtcache.followers.neighbour_search", None)
        sim.fault("stall", "node-1", 5, process="replica")
        sim.settle()
        assert not [record for record in sim.log if "ModuleNotFoundError" in record.text]


def test_the_neighbour_counts_as_another_host():
    def wait(cache):
        cache.set("key", 1)
        one = cache.wait_replicated(to="one", timeout=1)
        return one.ok, one.acked, cache.wait_replicated(to=2, timeout=1).ok

    with hosts() as sim:
        kill_and_hold(sim, "node-1", 8)
        assert sim.call(wait, at="node-1") == (True, [sim.call(replica, at="node-2")], False)


def test_a_wait_that_has_begun_at_home_counts_the_neighbour():
    def wait(cache):
        cache.set("key", 1)
        return cache.wait_replicated(to="one", timeout=6).acked

    with hosts() as sim:
        sim.fault("stall", "node-1", 10, process="replica")
        assert sim.call(wait, at="node-1") == [sim.call(replica, at="node-2")]


def test_no_increment_or_own_write_is_lost_in_a_return():
    def count(cache):
        places = set()
        for number in range(300):
            cache.incr("count")
            cache.set("own", number)
            assert cache.fetch("own") == number
            places.add(bool(neighbour(cache)))
            sleep(0.015)
        return places, cache.wait_replicated(to="region", timeout=5).why

    with hosts() as sim:
        kill_and_hold(sim, "node-1", 1)
        assert sim.call(count, at="node-1") == ({True, False}, "")
        assert sim.call(lambda cache: cache["count"], at="node-2") == 300


def test_a_return_does_not_swallow_the_report_of_a_dropped_write(monkeypatch):
    def drop(relay, *_):
        relay.dropped += 1
        return False

    monkeypatch.setattr(FollowerRelay, "admits_increment", drop)
    with hosts() as sim:
        kill_and_hold(sim, "node-1", 1)
        assert sim.call(lambda cache: cache.incr("count") and neighbour(cache), at="node-1")
        await_true(sim, lambda cache: not neighbour(cache), "node-1")
        assert "may be lost" in sim.call(lambda cache: cache.wait_replicated(to="region", timeout=5).why, at="node-1")


def test_a_neighbour_that_closes_waits_for_the_successor():
    with hosts() as sim:
        kill_and_hold(sim, "node-1", 2)
        sim.call(lambda cache: confirmed(cache, cache.incr, "count"), at="node-1")
        sim.fault("deploy", "node-2", 60)
        sleep(20)
        assert sim.call(lambda cache: cache.fetch("count"), at="node-1") == 1


@pytest.mark.parametrize("n", [2, 3])
def test_no_log_out_or_lock_waits_for_a_killed_replica_or_its_successor(n):
    with hosts(n, workers=2) as sim:
        last = sim.hosts[-1]
        tokens = [sim.call(lambda cache: confirmed(cache, Sessions(cache).log_in, 7), at=last) for _ in range(20)]
        sim.fault("kill", "node-1", 0.001, process="replica")
        has_won, took_s = sim.call(timed, takes_lock, at=last)
        assert (has_won, took_s < 0.3) == (True, True)
        assert not sim.call(takes_lock, at="node-1")
        for token in tokens:

            def read(cache, token=token):
                return Sessions(cache).get(token)

            def log_out(cache, token=token):
                confirmed(cache, Sessions(cache).log_out, token)

            assert [sim.call(read, at="node-1", worker=each) for each in (0, 1)] == [{"user": 7}] * 2
            assert sim.call(timed, log_out, at=last)[1] < 0.3
            assert [sim.call(read, at="node-1", worker=each) for each in (0, 1)] == [None] * 2
            sleep(0.1)


@pytest.mark.parametrize(("n", "lasts_s"), [(2, 0.4), (3, 0.4), (3, 5)])
def test_a_firewall_that_rejects_does_not_pass_for_a_kill(n, lasts_s):
    def log_out(cache):
        Sessions(cache).log_out(token)
        return cache.wait_replicated(to="region", timeout=5, skip_stalled=True).ok

    with hosts(n) as sim:
        token = sim.call(lambda cache: confirmed(cache, Sessions(cache).log_in, 7), at="node-1")
        assert sim.call(lambda cache: Sessions(cache).get(token), at="node-2") == {"user": 7}
        sim.fault("reject", "node-1", lasts_s, towards="node-2")
        sleep(0.1)
        rivals = [sim.request(takes_lock, at=host) for host in ("node-1", "node-2")]
        assert sim.call(log_out, at="node-1")
        assert sim.call(lambda cache: Sessions(cache).get(token), at="node-2") is None
        sim.settle()
        assert sorted(each.result for each in rivals) == [False, True]


@pytest.mark.parametrize("path", ["data", None])
@pytest.mark.parametrize(("late_s", "stall_s"), [(0, 0), (0, 4), (0.1, 4)])
def test_a_kill_of_both_replicas_undoes_no_delete(path, late_s, stall_s):
    def remove(cache):
        cache.delete("gone")
        confirmed(cache, cache.invalidate_tags, "tag")
        confirmed(cache, cache.set, "later", 1)

    with hosts(path=path) as sim:
        sim.call(lambda cache: cache.set("gone", 1), at="node-1")
        sim.call(lambda cache: confirmed(cache, lambda: cache.set("tagged", 1, tags=["tag"])), at="node-1")
        sleep(2 if path else 0)
        sim.call(remove, at="node-2")
        sim.fault("kill", "node-2", 0.001, process="replica")
        if not late_s:
            sim.fault("kill", "node-1", 0.001, process="replica")
        sleep(0.02)
        if stall_s:
            sim.fault("stall", "node-2", stall_s, process="replica")
        if late_s:
            sleep(late_s)
            assert sim.call(neighbour, at="node-2")
            sim.fault("kill", "node-1", 0.001, process="replica")
        for _ in range(150):
            for host in sim.hosts:
                assert sim.call(lambda cache: cache.get_many(["gone", "tagged"]), at=host) == {}
            sleep(0.05)
        assert all(sim.call(lambda cache: cache.wait_ready(0.01), at=host) for host in sim.hosts)


@pytest.mark.parametrize("fault", ["power", "crash"])
@pytest.mark.parametrize("missed_s", [5, 15, 45])
def test_a_successor_does_not_wait_anew_for_a_host_that_was_missed(fault, missed_s):
    with hosts(join_timeout="1d") as sim:
        token = sim.call(lambda cache: confirmed(cache, Sessions(cache).log_in, 7), at="node-1")
        sleep(2)
        sim.fault(fault, "node-2", 100)
        sleep(missed_s)
        sim.fault("kill", "node-1", 0.001, process="replica")
        sleep(0.01)
        session, took_s = sim.call(timed, lambda cache: Sessions(cache).get(token), at="node-1")
        assert session == {"user": 7}
        assert took_s < 1


def test_a_successor_awaits_a_host_that_may_have_a_log_out_which_its_disk_lacks():
    with hosts(join_timeout="1d") as sim:
        token = sim.call(lambda cache: confirmed(cache, Sessions(cache).log_in, 7), at="node-1")
        sleep(3.1)
        sim.call(lambda cache: Sessions(cache).log_out(token), at="node-2")
        sim.fault("pause", "node-2", 18)
        sim.fault("kill", "node-1", 0.001, process="replica")
        sleep(12)
        assert sim.call(lambda cache: Sessions(cache).get(token), at="node-1") is None


@pytest.mark.parametrize("phase_s", [0, 0.3, 0.6])
def test_a_successor_does_not_await_a_host_that_has_missed_a_keepalive(phase_s):
    with hosts(join_timeout="1d") as sim:
        kept, ended = (sim.call(lambda cache: Sessions(cache).log_in(7), at="node-2") for _ in range(2))
        sleep(3 + phase_s)
        sim.call(lambda cache: Sessions(cache).log_out(ended), at="node-2")
        sim.fault("power", "node-2", 100)
        sleep(1.8)
        sim.fault("kill", "node-1", 0.001, process="replica")
        sleep(0.01)
        session, took_s = sim.call(timed, lambda cache: Sessions(cache).get(kept), at="node-1")
        assert session == {"user": 7}
        assert took_s < 1
        assert sim.call(lambda cache: Sessions(cache).get(ended), at="node-1") is None


def test_a_successor_awaits_a_host_that_has_outlived_the_kill_although_its_disk_had_all_writes():
    with hosts(join_timeout="1d") as sim:
        token = sim.call(lambda cache: confirmed(cache, Sessions(cache).log_in, 7), at="node-1")
        sleep(5)
        kill_and_hold(sim, "node-1", 3)
        sim.call(lambda cache: Sessions(cache).log_out(token), at="node-2")
        sim.fault("pause", "node-2", 15)
        sleep(5)
        assert sim.call(lambda cache: Sessions(cache).get(token), at="node-1") is None


def test_a_successor_keeps_its_deletes_for_a_host_that_was_missed():
    with hosts() as sim:
        sim.call(lambda cache: confirmed(cache, cache.set, "token", 1), at="node-1")
        sim.fault("cut", "node-2", 300)
        sleep(5)
        sim.fault("kill", "node-1", 0.001, process="replica")
        sleep(2)
        assert sim.call("delete", "token", at="node-1")
        assert "suspect" in sim.call(lambda cache: [peer.standing for peer in cache.peers], at="node-1")
        sim.settle()
        assert [sim.call("get", "token", at=host) for host in sim.hosts] == [None, None]


def test_kills_show_on_their_host_for_a_while_and_not_on_its_neighbour(monkeypatch):
    def kinds(cache):
        return [each["kind"] for each in cache.status()["condition_records"]]

    monkeypatch.setattr("crdtcache.admin.node_conditions._KILLED_S", 30)
    with hosts() as sim:
        sim.call(lambda cache: cache.cached(key="role", partition_ttl="5s")(lambda: "member")(), at="node-2")
        for _ in range(4):
            kill_and_hold(sim, "node-1", 1)
            sleep(6)
        assert (sim.call(kinds, at="node-1"), sim.call(kinds, at="node-2")) == (["killed"], [])
        assert any("the replica of this host was killed" in each.text for each in sim.log)
        assert not any("network" in each.text or "packet loss" in each.text for each in sim.log)
        own, other = sim.call(lambda cache: cache.status()["hosts"], at="node-1")
        assert own["uptime_ms"] < 7_000
        assert other["uptime_ms"] > 24_000
        assert own["release"] == other["release"] == __version__
        sleep(15)
        assert sim.call(kinds, at="node-1") == ["killed"]
        sleep(15)
        assert sim.call(kinds, at="node-1") == []
