"""Followers spread over equally near replicas, and a move from one replica to another loses nothing."""

import socket
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from itertools import cycle

import pytest

from crdtcache import LockError, Node
from crdtcache.core.follower_relay import FollowerRelay
from crdtcache.core.spread.topology import nearest
from crdtcache.followers import moving, spreading
from crdtcache.node import assembly_of
from crdtcache.runtime.waits import wait_replicated
from crdtcache.runtime.waits.wait_replicated import AckWait
from tests.system.followers.support import address_of, following, upstream_of
from tests.waiting import eventually

pytestmark = pytest.mark.usefixtures("long_timeouts")


@pytest.fixture(autouse=True)
def _short_pauses(monkeypatch):
    monkeypatch.setattr(spreading, "_FIRST_PAUSE_S", 0.02)
    monkeypatch.setattr(spreading, "_LONGEST_PAUSE_S", 0.1)
    monkeypatch.setattr(moving, "HOLD_S", 5.0)  # a busy machine may need that


@pytest.fixture
def stack():
    with ExitStack() as opened:
        yield opened


def replica(stack, name, *others, **settings):
    peers = [address_of(other) for other in others] or None
    node = stack.enter_context(Node(peers, listen="127.0.0.1:0", name=name, control=False, **settings))
    assert node.wait_ready(20)
    return node


def link_of(follower):
    return assembly_of(follower).roles.connection.upstream_link


def first_choice(follower, *replicas):
    names = {assembly_of(each).roles.replica.origin: each.name for each in replicas}
    return names[nearest([*names], link_of(follower).identity.number)]


def await_spread(followers, *replicas):
    wanted = [first_choice(each, *replicas) for each in followers]
    eventually(lambda: [upstream_of(each) for each in followers] == wanted)
    return Counter(wanted)


@contextmanager
def moving_to_and_fro(monkeypatch):
    """Each follower always prefers a replica that it does not follow."""
    with monkeypatch.context() as patch:
        patch.setattr(spreading, "nearest", lambda origins, _: origins[-1])
        yield


def test_followers_spread_and_do_so_again_after_a_restart(stack):
    a = replica(stack, "a")
    followers = [stack.enter_context(following(address_of(a))) for _ in range(8)]
    b = replica(stack, "b", a)
    await_spread(followers, a, b)
    a.close()
    await_spread(followers, b)
    await_spread(followers, b, replica(stack, "c", b))
    assert [each.status()["conditions"] for each in followers] == [[]] * 8


def test_replicas_of_two_other_zones_are_equally_near(stack, monkeypatch):
    a = replica(stack, "a", zone="1")
    replica(stack, "b", a, zone="2")
    with moving_to_and_fro(monkeypatch), following(address_of(a), zone="3") as follower:
        eventually(lambda: upstream_of(follower) == "b")


@pytest.mark.parametrize("far", [{"zone": "2"}, {"zone": "1", "region": "us"}])
def test_no_follower_spreads_to_a_replica_that_is_further_away(stack, monkeypatch, far):
    a = replica(stack, "a", zone="1")
    replica(stack, "b", a, **far)
    with moving_to_and_fro(monkeypatch), following(address_of(a), zone="1") as follower:
        eventually(lambda: any(peer.name == "b" and peer.connected for peer in link_of(follower).peers))
        assert spreading.Spreading(link_of(follower))._choose() is None


@pytest.mark.parametrize("objection", ["round trip", "lag"])
def test_a_follower_stays_if_the_other_replica_is_distant_or_behind(stack, monkeypatch, objection):
    a = replica(stack, "a")
    replica(stack, "b", a)
    round_trips = cycle([0.03 if objection == "round trip" else 0.001, 0.001])
    measured = []
    monkeypatch.setattr(spreading, "shortest_round_trip_s", lambda _: measured.append(1) or next(round_trips))
    if objection == "lag":
        monkeypatch.setattr(moving, "_MOST_LAG_MS", -1)
    with moving_to_and_fro(monkeypatch), following(address_of(a)) as follower:
        eventually(lambda: len(measured) >= 6)
        assert upstream_of(follower) == "a"
        assert assembly_of(follower).roles.connection.reason == ""  # no connection has ended


def test_the_first_large_value_after_a_move_needs_no_repeated_request_for_acks(stack, monkeypatch):
    monkeypatch.setattr(wait_replicated, "_ASK_S", 60)
    a = replica(stack, "a")
    follower = stack.enter_context(following(address_of(a)))
    monkeypatch.setattr(spreading, "nearest", lambda origins, _: origins[0])
    b = replica(stack, "b", a)
    follower["user"] = "Ada"
    eventually(lambda: b.get("user"))
    eventually(lambda: any(peer.name == "b" and peer.connected for peer in link_of(follower).peers))
    monkeypatch.setattr(spreading, "nearest", lambda *_: assembly_of(b).roles.replica.origin)
    with assembly_of(follower).state.lock:  # it chooses only for a new list of peers
        link_of(follower).peers = [*link_of(follower).peers]
    eventually(lambda: upstream_of(follower) == "b" and not assembly_of(a).roles.replica.acks.followed)
    assert follower.wait_replicated(to="region", timeout=10).ok  # the frontier of `a` suffices, so `a` is not asked
    with assembly_of(b).state.lock:  # so the wait begins before the value is sent
        follower["page"] = bytes(40_000)
        waiting = stack.enter_context(ThreadPoolExecutor()).submit(follower.wait_replicated, to="region", timeout=10)
        time.sleep(0.1)
    assert waiting.result().ok


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux tells it")
def test_the_kernel_tells_the_round_trip():
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as client:
        assert 0 < spreading.shortest_round_trip_s(client) < 1


def test_moves_lose_no_write_increment_or_lock_of_a_follower_that_never_rests(stack, monkeypatch):
    a = replica(stack, "a")
    b = replica(stack, "b", a)
    done = threading.Event()
    rounds = Counter()
    failures = []

    def repeat(work):
        while not done.is_set():
            rounds[work.__name__] += 1
            if not work(rounds[work.__name__]):
                failures.append((work.__name__, rounds[work.__name__]))

    def count(number):
        return follower.incr("hits") == number and (number % 5 or follower.wait_replicated(timeout=20).ok)

    def write(number):
        follower["last"] = number
        done.wait(0.002)
        return follower.fetch("last") == number

    def lock(number):
        with suppress(LockError), follower.lock(f"job{number}", ttl=60, timeout=0):
            return True
        return False

    with moving_to_and_fro(monkeypatch), following(address_of(a)) as follower:
        threads = [threading.Thread(target=repeat, args=(work,)) for work in (count, write, lock)]
        for thread in threads:
            thread.start()
        try:
            for name in "babab":
                eventually(lambda name=name: link_of(follower).upstream_name == name)
        finally:
            done.set()
            for thread in threads:
                thread.join()
        assert follower.wait_replicated(to="all", timeout=20).ok
    assert failures == []
    assert [(each["hits"], each["last"]) for each in (a, b)] == [(rounds["count"], rounds["write"])] * 2


@pytest.mark.parametrize("occasion", ["busy", "idle", "restart"])
def test_a_move_does_not_swallow_the_report_of_a_dropped_write(stack, monkeypatch, occasion):
    a = replica(stack, "a")

    def drop(relay, *_):
        relay.dropped += 1
        return False

    with moving_to_and_fro(monkeypatch), following(address_of(a)) as follower:
        with monkeypatch.context() as patch:
            patch.setattr(FollowerRelay, "admits_increment", drop)
            follower.incr("hits")
            len(follower)  # the upstream has seen it by now
        with monkeypatch.context() as patch:
            patch.setattr(spreading.Spreading, "take_due", lambda _: None)
            replica(stack, "b", a)
            eventually(lambda: not len(link_of(follower).follower.queue))
            eventually(lambda: any(peer.name == "b" and peer.connected for peer in link_of(follower).peers))
            if occasion == "restart":
                a.close()

        def has_moved():
            if occasion == "busy":
                follower["k"] = 1
            return link_of(follower).upstream_name == "b"

        eventually(has_moved)
        assert "may be lost" in follower.wait_replicated(timeout=20).why


def test_a_move_that_is_given_up_keeps_a_late_report_of_a_dropped_write(stack, monkeypatch):
    a = replica(stack, "a")
    asked = threading.Event()

    def drop(relay, *_):
        relay.dropped += 1
        return False

    def answer_late(wait, result=AckWait.result):
        if not asked.is_set():
            asked.set()
            time.sleep(2 * moving.HOLD_S)
        return result(wait)

    with moving_to_and_fro(monkeypatch), following(address_of(a)) as follower:
        monkeypatch.setattr(FollowerRelay, "admits_increment", drop)
        monkeypatch.setattr(AckWait, "result", answer_late)
        monkeypatch.setattr(moving, "HOLD_S", 0.25)
        follower.incr("hits")
        replica(stack, "b", a)
        assert asked.wait(20)
        eventually(lambda: link_of(follower).upstream_name == "b")
        assert "may be lost" in follower.wait_replicated(timeout=20).why


@pytest.mark.parametrize(
    "subscribe", [lambda node: node.on("set", print), lambda node: node.watch("set")], ids=["handler", "watch"]
)
def test_a_follower_that_would_miss_events_does_not_spread(stack, monkeypatch, subscribe):
    a = replica(stack, "a")
    occasions = []
    schedule = spreading.Spreading._schedule
    monkeypatch.setattr(spreading.Spreading, "_schedule", lambda *given: occasions.append(schedule(*given)))
    with moving_to_and_fro(monkeypatch), following(address_of(a)) as follower:
        with subscribe(follower):
            replica(stack, "b", a)
            eventually(lambda: len(occasions) >= 5)
            assert assembly_of(follower).roles.connection.reason == ""  # no connection has ended
        eventually(lambda: link_of(follower).upstream_name == "b")
