"""Handlers have a thread of their own: they may block, fail, write, fork and close, and delay only each other."""

import sys
import threading
import time

import pytest

from crdtcache import Node, WouldBlock
from crdtcache.cache.events import subscriptions
from crdtcache.timeouts import TIMEOUTS
from tests.memory import MemoryCluster
from tests.waiting import eventually


@pytest.fixture
def node():
    return Node()


@pytest.fixture
def blocked(node):
    """A handler of the keys that begin with "block", which waits for this event."""
    release = threading.Event()
    node.on("set", prefix="block", call=lambda event: release.wait(10))
    yield release
    release.set()
    assert node.wait_handled()


def test_a_handler_that_blocks_delays_no_write_and_no_watch_and_is_a_condition(node, blocked, monkeypatch):
    monkeypatch.setattr(TIMEOUTS, "slow_handler_s", 0.05)
    with node.watch("set") as watch:
        node["block"] = 1
        node["a"] = 1
        assert [next(watch).key, next(watch).key] == ["block", "a"]
    assert node.wait_handled(0.1) is False
    eventually(lambda: node.status()["conditions"])  # its thread may have begun late
    [condition] = node.status()["conditions"]
    assert " s; 1 events wait for it" in condition
    assert "blocked" in condition  # the name of the handler
    blocked.set()
    assert node.wait_handled()
    assert node.status()["conditions"] == []


def test_a_handler_that_is_too_slow_is_notified_once_how_many_events_it_lost(node, blocked, monkeypatch):
    monkeypatch.setattr(subscriptions, "_MOST_WAITING", 10)
    reported = []
    node.on("set", prefix="k", call=lambda event: reported.append((event.kind, event.key or event.count)))
    node["block"] = 1
    for number in range(25):
        node[f"k{number}"] = number
    blocked.set()
    assert node.wait_handled()
    node["k25"] = 25
    assert node.wait_handled()
    assert reported[0] == ("lost", 15)
    assert [key for kind, key in reported if kind == "set"] == [f"k{number}" for number in range(15, 26)]


def test_events_with_large_values_take_bounded_memory_and_lost_ones_are_a_condition(node, blocked, monkeypatch):
    monkeypatch.setattr(subscriptions, "_MOST_BYTES", 100_000)
    reported = []
    node.on("set", prefix="k", call=lambda event: reported.append((event.kind, event.key or event.count)))
    node["block"] = 1
    for turn in range(3):
        node["k large"] = "x" * 30_000
        for number in range(20):
            node[f"k{turn}.{number}"] = "x" * 4_000
    assert (
        node._assembly.state.subscriptions.thread._calls.qsize() <= 1 + 23
    )  # those of the events that were dropped are used again
    [*_, condition] = [line for line in node.status()["conditions"] if "dropped" in line]
    blocked.set()
    assert node.wait_handled()
    kinds = [kind for kind, _ in reported]
    assert kinds == ["lost"] + ["set"] * (len(reported) - 1)
    assert 15 < len(reported) < 25
    assert reported[0][1] + len(reported) - 1 == 63
    assert reported[-1] == ("set", "k2.19")
    assert condition.endswith(f"is too slow: {reported[0][1]} events were dropped so far")


def test_events_come_in_the_order_of_the_changes_whoever_made_them(node):
    """An event that is notified after the lock was released may come after that of the next write."""
    last = {}
    node.on("set", "deleted", call=lambda event: last.__setitem__(event.key, event.value))

    def write(number):
        for turn in range(2_000):
            node["shared"] = (number, turn)

    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-5)
    try:
        threads = [threading.Thread(target=write, args=(number,)) for number in range(4)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    finally:
        sys.setswitchinterval(interval)
    assert node.wait_handled()
    assert last["shared"] == node["shared"]


@pytest.mark.parametrize("error", [SystemExit, KeyboardInterrupt, MemoryError, RecursionError, GeneratorExit])
def test_a_handler_may_raise_anything(node, error):
    reported = []

    def fail(event):
        reported.append(event.key)
        raise error

    node.on("set", call=fail)
    node["a"] = 1
    node["b"] = 1
    assert node.wait_handled()
    assert reported == ["a", "b"]
    assert node.stats()["handlers_failed"] == 2


def test_a_handler_that_causes_its_own_events_is_stopped_and_is_a_condition(node):
    reported = []

    def again(event):
        reported.append(event.key)
        node["a"] = len(reported)

    node.on("set", call=again)
    node["a"] = 0
    assert node.wait_handled()
    until = time.monotonic() + 20
    while not node.status()["conditions"] and time.monotonic() < until:
        node.wait_handled()
    assert "causes its own events: stopped after 100 in a row" in node.status()["conditions"][0]
    assert len(reported) == 101
    node["b"] = 0  # a new change begins a new row
    assert node.wait_handled()
    assert len(reported) > 101


def test_a_handler_cannot_wait_for_itself(node):
    reported = []

    def wait(event):
        with pytest.raises(WouldBlock, match="itself"):
            node.wait_handled()
        reported.append(1)

    node.on("set", call=wait)
    node["a"] = 1
    assert node.wait_handled()
    assert reported == [1]


def test_without_a_thread_events_wait_and_the_next_one_tries_again(node, monkeypatch):
    reported = []
    node.on("set", call=lambda event: reported.append(event.key))

    def fails(thread):
        raise RuntimeError("can't start new thread")

    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", fails)
        node["a"] = 1
        assert "can't start new thread" in node.status()["conditions"][0]
    node["b"] = 1
    assert node.wait_handled()
    assert reported == ["a", "b"]
    assert node.status()["conditions"] == []


def test_the_thread_ends_when_it_is_idle_and_when_the_node_is_closed(node, monkeypatch):
    monkeypatch.setattr(TIMEOUTS, "handler_idle_s", 0.05)

    def alive():
        return [
            thread for thread in threading.enumerate() if thread is node._assembly.state.subscriptions.thread._thread
        ]

    reported = []
    node.on("set", call=lambda event: reported.append(event.key))
    node["a"] = 1
    eventually(lambda: not alive())
    monkeypatch.setattr(TIMEOUTS, "handler_idle_s", 60)
    node["b"] = 1
    node.close()
    assert not alive()
    node["c"] = 1
    node.close()  # it ends after the events that wait
    assert reported == ["a", "b", "c"]


@pytest.mark.parametrize("prefix", [lambda n: f"user:{n:05}:", lambda n: ("user", n), lambda n: b"%05d" % n])
def test_a_write_looks_at_no_subscription_that_does_not_concern_it(node, prefix, monkeypatch):
    """20,000 subscriptions made each `set` take 19 ms. Counted: how often a subscription is asked anything."""
    reported = []
    made = [node.on("set", prefix=prefix(n), call=lambda event: reported.append(event.key)) for n in range(2_000)]
    table = node._assembly.state.subscriptions._tables["set"]
    key = (*prefix(77), 1) if isinstance(prefix(77), tuple) else prefix(77) + prefix(1)
    assert table.find(key) == [made[77]]
    assert [len(group) for group in table.groups.values()] == [2_000]
    node[key] = 1
    assert node.wait_handled()
    assert reported == [key]
    for subscription in made:
        subscription.close()
    assert not table.groups
    assert node._assembly.state.backend.listening is False


def test_handlers_go_on_after_a_signal_has_interrupted_the_start_of_their_thread(monkeypatch):
    """As the soft time limit of Celery, which raises in the middle of a write."""
    node, seen, start = Node(), [], threading.Thread.start
    node.on("set", call=lambda event: seen.append(event.key))

    def interrupted(thread):
        monkeypatch.setattr(threading.Thread, "start", start)
        raise KeyboardInterrupt

    monkeypatch.setattr(threading.Thread, "start", interrupted)
    with pytest.raises(KeyboardInterrupt):
        node["a"] = 1
    node["b"] = 2
    assert node.wait_handled()
    assert seen == ["a", "b"]


def test_a_process_may_end_while_the_thread_of_the_handlers_is_started(monkeypatch):
    node, ends, start = Node(), [], threading.Thread.start
    node.on("set", call=print)

    def slow(thread):
        monkeypatch.setattr(threading.Thread, "start", start)
        end = threading.Thread(target=node._assembly.state.subscriptions.thread._at_exit)
        ends.append(end)
        end.start()
        end.join(0.05)
        assert end.is_alive()  # it waits for the start
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", slow)
    node["a"] = 1
    ends[0].join(5)
    assert not ends[0].is_alive()


def test_a_signal_in_the_middle_of_an_event_makes_no_later_one_wait(monkeypatch):
    node, seen = Node(), []
    node.on("set", call=lambda event: seen.append(event.key))
    thread = node._assembly.state.subscriptions.thread
    put = thread.put

    def interrupted(call):
        monkeypatch.setattr(thread, "put", put)
        raise KeyboardInterrupt

    monkeypatch.setattr(thread, "put", interrupted)
    with pytest.raises(KeyboardInterrupt):
        node["a"] = 1
    node["b"] = 2
    assert node.wait_handled()
    assert seen == ["a", "b"]


def test_a_handler_that_exits_in_the_node_s_thread_does_not_end_the_node():
    """`sys.exit()`, or pytest's own `fail`, is no Exception: it tore the network thread down without a word."""
    with MemoryCluster(2) as (a, b):
        heard = []

        @b.on("set")
        def leave(event):
            heard.append(event.key)
            sys.exit(1)

        for number in range(3):
            a[f"k{number}"] = number
            eventually(lambda number=number: len(heard) > number)
        assert heard == ["k0", "k1", "k2"]
        assert b.running
        b["own"] = 1  # nor does it reach the thread that writes
        assert b["own"] == 1
