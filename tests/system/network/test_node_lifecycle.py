"""A node's life in trio, asyncio and threads: three of them share a key, leave, come back, and break nothing."""

import asyncio
import logging
import socket
import subprocess
import sys
import threading
import time
from contextlib import AsyncExitStack, ExitStack

import pytest
import trio

from crdtcache.config.security import new_secret
from crdtcache.core.members import readiness
from crdtcache.core.members.awaited_writes import AwaitedWrites
from crdtcache.errors import ConfigError, JoinRefused, WouldBlock
from crdtcache.network.connecting import tcp_sockets
from crdtcache.network.driver import Driver
from crdtcache.network.framing import joined
from crdtcache.network.security.hello import pack
from crdtcache.node import Node
from crdtcache.timeouts import TIMEOUTS
from crdtcache.tuning import Tuning
from tests.ports import free_port
from tests.stalls import stall
from tests.switching import usual_switch_interval
from tests.unit.network.test_handshake import HELLO
from tests.waiting import aeventually, eventually

LOCAL = "127.0.0.1:0"


def make(peers=None, **settings) -> Node:
    return Node(peers, listen=settings.pop("listen", LOCAL), **settings)


def address(node: Node) -> str:
    return node.status()["address"]


_EARLIER: list[threading.Thread] = []


@pytest.fixture(autouse=True, scope="module")
def _threads_of_other_files():
    """The adapters of frameworks keep their nodes until the process ends."""
    _EARLIER[:] = threading.enumerate()


def threads() -> list[str]:
    return [each.name for each in threading.enumerate() if each.name.startswith("crdtcache") and each not in _EARLIER]


def equal(nodes) -> bool:
    return len({node.digest() for node in nodes}) == 1 and len({len(node) for node in nodes}) == 1


# ---- three nodes, three ways ----


def test_three_nodes_in_threads():
    with ExitStack() as stack:
        first = stack.enter_context(make(name="one"))
        others = [stack.enter_context(make([address(first)], name=name, region="us")) for name in ("two", "three")]
        nodes = [first, *others]
        assert all(node.wait_ready(min_peers=2) for node in nodes)
        events = []
        others[0].on("set", "deleted", call=lambda e: events.append((e.kind, e.key, e.value, e.remote)))
        first["a"] = {"n": [1]}
        others[1]["b"] = 2
        eventually(lambda: all(dict(node) == {"a": {"n": [1]}, "b": 2} for node in nodes))
        del first["b"]
        eventually(lambda: all(dict(node.items()) == {"a": {"n": [1]}} for node in nodes))
        eventually(lambda: equal(nodes))
        eventually(lambda: "deleted" in others[1].inspect("b") and "seen by 2 of 2 peers" in others[1].inspect("a"))
        assert "by one in default" in others[1].inspect("a")
        assert "one" in first._repr_html_()
        assert "<td>us</td>" in first._repr_html_()
        assert others[0].wait_handled()
        assert sorted(map(repr, events)) == [
            "('deleted', 'b', MISSING, True)",
            "('set', 'a', {'n': [1]}, True)",
            "('set', 'b', 2, True)",
        ]
        assert sorted(peer.name for peer in first.peers) == ["three", "two"]
        assert first.regions["us"][:2] == (2, 2)
        assert first.regions["default"] == (0, 0, None)
        assert first.status()["mode"] == "thread"
        assert repr(first).startswith("<Node one default/default running 2 peers 1 key")
    assert [node.running for node in nodes] == [False] * 3
    assert repr(first).startswith("<Node one default/default closed 0 peers 1 key")


def test_three_nodes_in_trio():
    async def main():
        async with AsyncExitStack() as stack:
            first = await stack.enter_async_context(make())
            nodes = [first]
            for _ in range(2):
                nodes.append(await stack.enter_async_context(make([address(first)])))  # noqa: PERF401
            assert all([await node.aready(min_peers=2) for node in nodes])
            assert {node.status()["mode"] for node in nodes} == {"trio"}
            nodes[1]["a"] = [1]
            await aeventually(lambda: all(node.get("a") == [1] for node in nodes))
            nodes[2].clear()
            await aeventually(lambda: all(len(node) == 0 for node in nodes))
            await aeventually(lambda: equal(nodes))
        return nodes

    assert not any(node.running for node in trio.run(main))


def test_three_nodes_in_asyncio():
    async def main():
        async with AsyncExitStack() as stack:
            first = await stack.enter_async_context(make())
            nodes = [first]
            for _ in range(2):
                nodes.append(await stack.enter_async_context(make([address(first)])))  # noqa: PERF401
            assert all([await node.aready(min_peers=2) for node in nodes])
            assert {node.status()["mode"] for node in nodes} == {"thread"}
            nodes[1]["a"] = [1]
            await aeventually(lambda: all(node.get("a") == [1] for node in nodes))
            nodes[0].set("a", 2, ttl=60)
            await aeventually(lambda: all(node.get("a") == 2 and node.ttl("a") > 50 for node in nodes))
            assert equal(nodes)
        return nodes

    assert not any(node.running for node in asyncio.run(main()))


def test_nodes_of_all_three_kinds_share_a_key():
    with make() as threaded:

        async def in_trio(done):
            async with make([address(threaded)]) as node:
                await aeventually(lambda: len(node) >= 3)
                node["trio"] = 1
                await aeventually(lambda: len(node) == 5)
                done.append(dict(node))

        async def in_asyncio(done):
            async with make([address(threaded)]) as node:
                await aeventually(lambda: len(node) >= 3)
                node["asyncio"] = 1
                await aeventually(lambda: len(node) == 5)
                done.append(dict(node))

        done: list = []
        runners = [
            threading.Thread(target=lambda: trio.run(in_trio, done)),
            threading.Thread(target=lambda: asyncio.run(in_asyncio(done))),
        ]
        threaded.update(a=1, b=2, c=3)
        for thread in runners:
            thread.start()
        for thread in runners:
            thread.join(15)
        everything = {"a": 1, "b": 2, "c": 3, "trio": 1, "asyncio": 1}
        assert done == [everything] * 2
        assert dict(threaded) == everything


# ---- starting and closing ----


def test_local_calls_work_before_between_and_after():
    node = make()
    node["before"] = 1
    node.start()
    assert node.start() is node  # nothing happens
    node["running"] = 2
    node.close()
    node.close()
    node["after"] = 3
    del node["before"]
    assert dict(node) == {"running": 2, "after": 3}
    with node:
        assert node.running
        assert node["after"] == 3
    assert node.status()["state"] == "closed"


def test_a_node_that_comes_back_hears_what_it_missed():
    with make() as stays:
        comes = make([address(stays)])
        with comes:
            assert comes.wait_ready()
            comes.update({i: i for i in range(50)})
            eventually(lambda: len(stays) == 50)
        stays["missed"] = 1
        del stays[7]
        comes["offline"] = 2
        with comes:
            eventually(lambda: equal([stays, comes]) and "offline" in stays and "missed" in comes)
            assert 7 not in comes
            assert len(stays) == 51


def test_a_node_that_joins_late_has_everything_once_ready():
    with make() as first:
        first.update({f"key {i}": i for i in range(5_000)})
        with make([address(first)]) as late:
            assert late.wait_ready()
            assert len(late) == 5_000
            assert late.digest() == first.digest()


def test_a_joiner_that_may_serve_with_a_part_is_ready_before_it_has_all():
    count = 30_000
    with make(tuning=Tuning(log_records=1_000)) as donor:  # what it wrote can only come in a session
        donor.set_many({f"k{number}": "x" * 100 for number in range(count)})
        joiner, counted, poll = make(address(donor)), threading.Event(), donor._assembly.roles.replica.poll

        def poll_a_part(*arguments):
            if not counted.is_set() and len(joiner) > count // 3:  # less than another third is on its way
                counted.wait(30)
            return poll(*arguments)

        donor._assembly.roles.replica.poll = poll_a_part
        with joiner:
            try:
                assert joiner.wait_ready(coverage=0.1, min_peers=1)
                assert count // 10 <= len(joiner) < count
            finally:
                counted.set()
            assert joiner.wait_ready()
            assert len(joiner) == count


def test_ready_alone():
    with make() as alone:
        assert alone.wait_ready(0) is True
        assert alone.wait_ready(0.05, min_peers=1) is False
    with make(["127.0.0.2:1"]) as lonely:
        assert lonely.wait_ready("50ms") is False
        assert lonely.wait_ready(0, min_peers=0) is True
        lonely["a"] = 1
        assert lonely["a"] == 1


def test_workers_of_one_port_that_are_restarted_one_after_the_other_lose_nothing():
    """The new owner of the port reaches only itself there, and was ready before the other worker had called it."""
    own = f"127.0.0.1:{free_port()}"
    workers = [make([own], listen=own, cluster=own).start() for _ in range(2)]
    try:
        assert all(worker.wait_ready() for worker in workers)
        workers[0]["a"] = 1
        eventually(lambda: "a" in workers[1])
        for place in (0, 1, 0):
            workers[place].close()
            workers[place] = make([own], listen=own, cluster=own).start()
            assert workers[place].wait_ready()
            assert "a" in workers[place]
    finally:
        for worker in workers:
            worker.close()


def test_a_service_of_one_replica_is_ready_and_says_so_and_the_next_one_joins():
    """As a service of one pod: the name that all its pods share stands for itself."""
    own = f"127.0.0.1:{free_port()}"
    with make([own], listen=own) as first:
        assert first.wait_ready()
        assert first.status()["conditions"] == ["peers= names only this node: working alone until another one calls"]
        first["a"] = 1
        with make([own], listen=own) as second:
            assert second.wait_ready()
            assert second["a"] == 1
            eventually(lambda: first.status()["conditions"] == [])
            first.close()
            first.start()  # the port that was its own may be the other's now, or not yet
            eventually(lambda: any(peer.connected for peer in first.peers))
    with make([own, "127.0.0.2:1"], listen=own) as lonely:
        eventually(lambda: len(lonely._assembly.roles.replica.links.directory.book.seeds()) == 1)
        assert lonely.wait_ready(0.1) is False


@pytest.mark.slow
def test_the_last_worker_inherits_the_port_of_its_seed_and_misses_no_other_node():
    own = f"127.0.0.1:{free_port()}"
    with make([own], listen=own) as first, make([own], listen=own) as second:
        assert second.wait_ready()
        first.close()
        alone = ["peers= names only this node: working alone until another one calls"]
        eventually(lambda: second.status()["conditions"] == alone)


@pytest.mark.slow
def test_a_successor_on_a_lone_host_does_not_miss_its_predecessor():
    """As after two reloads: the predecessor had a port of its own, at which no node will ever listen again."""
    own = f"127.0.0.1:{free_port()}"
    with make([own], listen=own) as first, make([own], listen=own) as predecessor:
        assert predecessor.wait_ready()
        successor = make([own], listen=own)
        successor._assembly.roles.parent = address(predecessor)
        with successor:
            assert successor.wait_ready()
            predecessor.close()
            first.close()
            alone = ["peers= names only this node: working alone until another one calls"]
            eventually(lambda: successor.status()["conditions"] == alone)


@pytest.mark.parametrize("is_ready", [True, False])
def test_a_node_that_is_its_only_seed_closes_without_a_warning_of_unsent_writes(caplog, monkeypatch, is_ready):
    if not is_ready:
        monkeypatch.setattr("crdtcache.core.members.readiness.ReadinessState._has_searched", lambda *_: False)
    own = f"127.0.0.1:{free_port()}"
    with make([own], listen=own) as node:
        eventually(lambda: node.wait_ready(0) if is_ready else node._lifecycle.driver._listener.found)
        node["a"] = 1
    assert "unsent writes" not in caplog.text
    assert "1 entry is lost" in caplog.text


def test_what_keeps_it_from_being_ready_is_said_at_once():
    lonely = make(["127.0.0.1:1"])
    assert lonely.status()["conditions"] == ["not started: the node joins at its first use, or at start()"]
    assert make().status()["conditions"] == []
    with lonely:
        eventually(lambda: lonely.status()["conditions"] != [])  # and in the log once it lasts
        assert "127.0.0.1:1: " in lonely.status()["conditions"][0]


def test_a_service_that_finds_the_port_of_another_one_is_told_to_take_its_own(monkeypatch):
    with make(cluster="a") as first:
        port = int(address(first).rpartition(":")[2])
        for module in ("network.connecting.tcp_sockets", "config.addresses"):
            monkeypatch.setattr(f"crdtcache.{module}.DEFAULT_PORT", port)
        with Node(["localhost"], cluster="b") as second:
            with pytest.raises(JoinRefused):
                second.wait_ready()
            wrong = second.status()["conditions"]
    own = f"; another service of this machine has port {port}: give this one a port of its own, such as listen="
    assert any("another cluster=" + own in line for line in wrong)


def test_without_peers_the_second_of_a_host_says_that_it_calls_nobody(monkeypatch, caplog):
    monkeypatch.setattr(tcp_sockets, "DEFAULT_PORT", free_port())
    with Node() as one, Node() as two:
        eventually(lambda: caplog.messages)
        assert one.status()["conditions"] == []
        assert caplog.messages == two.status()["conditions"]
        assert "do not share their cache" in caplog.text
        assert "peers=['localhost']" in caplog.text


def test_an_async_loader_is_recognized_by_its_argument():
    async def load(key):
        return key

    with pytest.raises(TypeError, match=r"loader=.* is async: use `await aget_or_set"):
        Node(loader=load)["a"]


def test_there_is_no_lag_of_whom_nothing_is_known_yet():
    with make() as one, make([address(one)], name="two") as two:
        assert two.wait_ready()
        with two._assembly.state.lock:
            [peer] = two._assembly.roles.replica.report.peers()
            frontier = two._assembly.roles.replica.map.context.frontier
            before, frontier[peer.origin] = frontier[peer.origin], 0
            try:
                assert two.peers[0].lag_ms is two.regions["default"].lag_ms is None
                assert "lag" not in repr(two)
            finally:
                frontier[peer.origin] = before


def test_a_probe_takes_no_node_out_of_service_because_a_write_is_on_its_way(monkeypatch):
    with make() as first, make([address(first)]) as second:
        assert second.wait_ready(30)
        monkeypatch.setattr(AwaitedWrites, "caught_up", lambda *_: False)
        assert second.wait_ready(0) is False
        assert second.status()["ready"] is True


def test_a_node_that_was_ready_stays_so_when_the_last_peer_leaves():
    with make(listen=f"127.0.0.2:{free_port()}") as first:
        first["a"] = 1
        second = make([address(first)])
        assert second.status()["ready"] is False
        second.start()
        assert second.wait_ready(30)
    eventually(lambda: not any(peer.connected for peer in second.peers))
    assert second.wait_ready(0) is second.status()["ready"] is True
    assert second.wait_ready(0, min_peers=1) is False
    second.close()
    assert second.wait_ready(0) is False
    with second:
        assert second.wait_ready(0) is False  # what it missed meanwhile nobody knows
    with make(["127.0.0.2:1"]) as lonely:
        assert lonely.wait_ready(0, min_peers=0) is True
        assert lonely.wait_ready(0) is lonely.status()["ready"] is False


def test_the_last_machine_of_a_service_can_be_restarted(monkeypatch):
    secret, other = "k3-Vq8_example_secret_of_the_tests", "another-Vq8_example_secret_of_tests"
    with make(["127.0.0.2:1"]) as alone, monkeypatch.context() as patch:
        assert alone.status()["ready"] is False
        patch.setattr(readiness, "IN_VAIN_MS", 300)
        eventually(lambda: alone.status()["ready"])
        assert alone.wait_ready(0) is True
    with make(secret=secret) as first, make([address(first)], secret=other) as refused:
        eventually(lambda: any("refused" in text for text in refused.status()["conditions"]))
        monkeypatch.setattr(readiness, "IN_VAIN_MS", 300)  # not before: a slow refusal would come too late
        time.sleep(0.4)
        assert refused.status()["ready"] is False


def test_expiry_is_reported_by_itself():
    gone = []
    with make() as node:
        node.on("expired", call=lambda event: gone.append((event.key, event.old)))
        node.set("k", [1], ttl=0.05)
        eventually(lambda: gone == [("k", [1])])
    eventually(lambda: threads() == [])  # after Django was imported, each start looks for its reloader for a moment


def test_started_again_it_says_where_it_is_now():
    node = make()
    with node:
        before = address(node)
    with socket.socket() as other:
        other.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        other.bind(("127.0.0.1", int(before.rpartition(":")[2])))
        other.listen()  # so that it gets another port
        with node:
            assert address(node) != before
            assert node.status()["advertise"] == address(node)


def test_a_port_that_is_taken_starts_nothing():
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", free_port()))
        taken.listen()
        port = taken.getsockname()[1]
        node = make(listen=f"127.0.0.1:{port}", tuning=Tuning(keepalive_ms=100, silent_ms=300))
        for _ in range(2):
            with pytest.raises(ConfigError, match=str(port)):
                node.start()
            assert node.running is False
            assert node.status()["address"] == ""
        node["a"] = 1

        async def main():
            async with node:
                pass

        with pytest.raises(ConfigError, match=str(port)):
            trio.run(main)
        with pytest.raises(ConfigError, match=str(port)):
            asyncio.run(main())
    with node:
        assert address(node) == f"127.0.0.1:{port}"
        assert node["a"] == 1


def test_a_worker_that_is_slow_in_the_handshake_is_a_worker_all_the_same():
    """A start must not fail because the first of many, on a busy machine, has had no turn for a second."""
    with socket.socket() as first, ExitStack() as stack:
        first.bind(("127.0.0.1", 0))
        first.listen()

        def greet():
            caller = stack.enter_context(first.accept()[0])
            time.sleep(0.3)
            caller.sendall(joined([pack(HELLO._replace(cluster="default"))]))

        greeter = threading.Thread(target=greet)
        greeter.start()
        port = first.getsockname()[1]
        with make(listen=f"127.0.0.1:{port}", tuning=Tuning(dial_timeout_ms=100)) as node:
            assert address(node) != f"127.0.0.1:{port}"
        greeter.join()


@pytest.mark.parametrize("listen", ["192.0.2.1:0", "no-such-host.invalid:1"])
def test_addresses_that_are_not_this_hosts_are_reported_at_start(listen):
    node = make(listen=listen)
    with pytest.raises(ConfigError):
        node.start()
    assert node.running is False


def test_beyond_loopback_a_secret_is_asked_for():
    with pytest.raises(ConfigError, match="secret"):
        make(listen="0.0.0.0:0").start()
    with pytest.raises(ConfigError, match=r"could be guessed.*crdtcache secret"):
        make(listen="0.0.0.0:0", secret="change me").start()
    with make(listen="0.0.0.0:0", secret=new_secret()) as node:
        assert node.running
    with make(listen="0.0.0.0:0", insecure=True) as node:
        assert node.running


@pytest.mark.parametrize(
    ("here", "there"),
    [
        ({"cluster": "a"}, {"cluster": "b"}),
        ({"secret": "a"}, {"secret": "b"}),
        ({"secret": "a"}, {}),
    ],
    ids=["cluster", "wrong secret", "no secret"],
)
def test_nodes_that_do_not_belong_together_stay_apart(here, there):
    with make(**here) as one, make([address(one)], **there) as two:
        one["a"] = 1
        began = time.monotonic()
        with pytest.raises(JoinRefused, match="refused"):
            two.wait_ready(60)
        assert time.monotonic() - began < 10, "all that it could join have refused: there is nothing to wait for"
        assert two.wait_ready(0.1, min_peers=0) is True
        assert "a" not in two
        assert two.status()["conditions"] != []
        assert one.wait_ready(0.1, min_peers=1) is False  # it was called, and did not call


def test_a_node_that_is_refused_by_one_and_taken_in_by_another_is_ready():
    with make(cluster="a") as one, make(cluster="b") as other, make([address(other), address(one)], cluster="a") as two:
        assert two.wait_ready()
        eventually(lambda: two.status()["conditions"] != [])
        assert two.wait_ready(0.2, min_peers=2) is False


def test_what_was_written_just_before_the_end_arrives():
    with make() as stays:
        for i in range(20):
            with make([address(stays)]) as node:
                node.update({(i, number): number for number in range(50)})
        eventually(lambda: len(stays) == 1_000)


def test_a_second_signal_while_it_closes_takes_no_write_along():
    """Supervisors and terminals often signal a process twice. The second one ended it before its goodbye was over."""
    code = """if True:
        import signal, sys, threading, time
        from crdtcache import Node

        held, signalled = threading.Event(), threading.Event()
        signal.signal(signal.SIGALRM, lambda *_: (signalled.set(), sys.exit()))
        with Node([sys.argv[1]], listen="127.0.0.1:0") as node:
            assert node.wait_ready()
            node._lifecycle.driver.mover.soon(lambda: (held.set(), signalled.wait(30), time.sleep(0.15)))
            assert held.wait(30)
            node.set_many({number: "x" * 1_000 for number in range(100)})
            signal.setitimer(signal.ITIMER_REAL, 0.05)
    """
    with make() as hub:
        done = subprocess.run([sys.executable, "-c", code, address(hub)], capture_output=True, text=True, check=False)
        assert (done.returncode, done.stderr) == (0, "")
        assert len(hub) == 100


def test_with_nobody_in_reach_the_end_comes_before_the_timeout_of_close(caplog):
    with make(["127.0.0.1:1"]) as node:
        node["a"] = 1
        began = time.monotonic()
    assert time.monotonic() - began < 5  # it waits for less than a second, and the timeout is ten
    assert "closing with unsent writes" in caplog.text


@pytest.mark.parametrize("writes", [False, True], ids=["nothing was written", "all were called in vain"])
def test_where_there_is_nothing_to_wait_for_the_end_comes_at_once(writes, caplog):
    node = make(["127.0.0.1:1"], tuning=Tuning(redial_ms=50)).start()
    time.sleep(0.3)
    if writes:
        node["a"] = 1
    began = time.monotonic()
    node.close(timeout=20)
    assert time.monotonic() - began < 3  # it may wait for six
    assert ("closing with unsent writes" in caplog.text) is writes


def test_the_same_secret_joins():
    with make(secret="s") as one, make([address(one)], secret=b"s") as two:
        one["a"] = 1
        eventually(lambda: "a" in two)
        assert one.digest() == two.digest()


# ---- inside event loops ----


def loops():
    return pytest.mark.parametrize("run", [trio.run, lambda main: asyncio.run(main())], ids=["trio", "asyncio"])


@loops()
def test_what_would_block_says_so_and_names_its_async_version(run):
    async def main():
        async with make() as node:
            with pytest.raises(WouldBlock, match="aclose"):
                node.close()
            with pytest.raises(WouldBlock, match="aready"):
                node.wait_ready()
            assert await node.aready(0.05, min_peers=1) is False
            assert node.running

    run(main)


@pytest.mark.parametrize("run", [trio.run, lambda main: asyncio.run(main())], ids=["trio", "asyncio"])
def test_a_with_block_inside_another_one_does_not_close_the_node(run):
    """A script and a running service may call the same function, which has `with cache:` inside."""
    with make() as other:

        async def main() -> None:
            async with make([address(other)]) as node:
                mode = node.status()["mode"]
                async with node:
                    node["a"] = 1
                assert (node.running, node.status()["mode"]) == (True, mode)
                with node:
                    node["b"] = 2
                assert (node.running, node.status()["mode"]) == (True, mode)
                await aeventually(lambda: other.get("b") == 2)
            assert not node.running

        run(main)


@loops()
def test_with_and_start_work_inside_a_loop(run):
    async def main():
        with make() as node:
            assert node.status()["mode"] == "thread"
            node["a"] = 1
        assert node.running is False
        node.start()
        await node.aclose()
        assert node.running is False
        return node["a"]

    assert run(main) == 1


@loops()
def test_the_bodys_exception_comes_out_as_it_is(run):
    error = LookupError("mine")

    async def main():
        async with make():
            raise error

    with pytest.raises(LookupError) as caught:
        run(main)
    assert caught.value is error


@loops()
def test_aclose_inside_the_block(run):
    async def main():
        async with make() as node:
            await node.aclose()
            assert node.running is False
            node["a"] = 1
            await (trio.sleep if run is trio.run else asyncio.sleep)(0.01)
        await node.aclose()
        return node["a"]

    assert run(main) == 1


@pytest.mark.parametrize("ends", [1, 2])
def test_aclose_in_trio_keeps_to_its_time(ends):
    """One that had to wait for its links took up to 9 s, whatever its timeout. So did one of two at the same time."""

    long_timeouts, closed = Tuning(silent_ms=60_000), threading.Event()

    async def main():
        with make(tuning=long_timeouts) as peer:
            async with make([address(peer)], tuning=long_timeouts) as node:
                await node.aready()
                stall(peer, lambda: closed.wait(30 if ends == 1 else 0))
                node["a"] = 1
                began = time.monotonic()
                async with trio.open_nursery() as nursery:
                    for _ in range(ends):
                        nursery.start_soon(node.aclose, 0.5 if ends == 1 else 10)
                closed.set()
                return time.monotonic() - began

    assert trio.run(main) < 4.5


@loops()
def test_a_node_entered_twice_in_turn(run):
    async def main():
        node = make()
        for i in range(3):
            async with node:
                node[i] = i
        return dict(node)

    assert run(main) == {0: 0, 1: 1, 2: 2}


def test_a_cancelled_block_in_trio():
    async def main():
        with trio.CancelScope() as scope:
            async with make() as node:
                scope.cancel()
                await trio.sleep_forever()
        assert scope.cancelled_caught
        return node

    assert trio.run(main).running is False


def test_a_cancelled_block_in_asyncio():
    async def main():
        node = make()

        async def body():
            async with node:
                await asyncio.sleep(30)

        task = asyncio.create_task(body())
        await aeventually(lambda: node.running)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        return node

    assert asyncio.run(main()).running is False


def test_a_start_that_is_cancelled_in_asyncio_leaves_no_thread():
    async def main():
        node = make()

        async def body():
            async with node:
                await asyncio.sleep(30)

        task = asyncio.create_task(body())
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        return node

    for _ in range(5):
        assert asyncio.run(main()).running is False


@loops()
def test_two_tasks_enter_at_the_same_time(run):
    async def main():
        node, sleep = make(), trio.sleep if run is trio.run else asyncio.sleep
        inside = []

        async def block():
            async with node:
                inside.append(node.running)
                while len(inside) < 2:
                    await sleep(0.001)

        if run is trio.run:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(block)
                nursery.start_soon(block)
        else:
            await asyncio.gather(block(), block())
        return inside, node.running

    assert run(main) == ([True, True], False)


def test_a_block_that_begins_while_the_last_one_ends_has_a_running_node():
    async def main():
        node = make()
        await node.__aenter__()
        ending = asyncio.create_task(node.__aexit__(None, None, None))
        await asyncio.sleep(0)
        async with node:
            watch = node.watch("set")
            await ending
            assert node.running
            node["a"] = 1
            assert (await anext(watch)).key == "a"
        return node

    assert asyncio.run(main()).running is False


def test_a_start_that_is_cancelled_closes_the_node_of_no_other_task():
    async def main():
        node = make()

        async def block():
            async with node:
                await asyncio.sleep(0.05)
                return node.running

        first, second = asyncio.create_task(block()), asyncio.create_task(block())
        await asyncio.sleep(0)
        first.cancel()
        assert await second is True
        return node

    assert asyncio.run(main()).running is False


def test_another_thread_closes_a_node_while_its_block_in_trio_ends():
    async def main(pause_s):
        async with trio.open_nursery() as nursery, make() as node:
            nursery.start_soon(trio.to_thread.run_sync, node.close)
            await trio.sleep(pause_s)

    for i in range(20):
        trio.run(main, i / 10_000)


def test_blocks_of_threads_and_tasks_end_while_the_one_in_trio_does(monkeypatch):
    """The thread waited for trio and held a lock, for which the task stopped trio."""
    node, inside, ends, stop = make(), threading.Event(), threading.Event(), Driver.stop

    async def stop_slowly(driver, *seconds):
        ends.set()
        await trio.sleep(0.6)
        await stop(driver, *seconds)

    def work():
        with node:
            inside.set()
            ends.wait()

    async def task():
        await trio.to_thread.run_sync(ends.wait)
        await trio.sleep(0.3)
        with node:
            pass

    async def main():
        async with trio.open_nursery() as nursery, node:
            nursery.start_soon(trio.to_thread.run_sync, work)
            await trio.to_thread.run_sync(inside.wait)
            nursery.start_soon(task)

    monkeypatch.setattr(Driver, "stop", stop_slowly)
    running = threading.Thread(target=trio.run, args=(main,), daemon=True)
    running.start()
    running.join(10)
    assert not running.is_alive()


def test_another_thread_closes_a_node_that_runs_in_trio():
    async def main():
        async with make() as node:
            await trio.to_thread.run_sync(node.close)
            assert node.running is False
            await trio.sleep(0.01)

    trio.run(main)


@pytest.mark.parametrize("thread", [False, True], ids=["nursery", "thread"])
def test_a_network_that_fails_is_started_again_and_the_block_never_notices(thread, monkeypatch):
    looked, run = threading.Event(), Driver.run

    async def run_later(driver, **arguments):
        await aeventually(looked.is_set)
        await run(driver, **arguments)

    async def main():
        async with make(thread=thread, name="one") as one, make([address(one)], name="two") as two:
            assert await two.aready()
            real, failures = one._assembly.roles.replica.advance, [MemoryError()]

            def advance(reading):
                if failures:
                    raise failures.pop()
                return real(reading)

            monkeypatch.setattr(Driver, "run", run_later)
            one._assembly.roles.replica.advance = advance
            await aeventually(lambda: not one.running and one.status()["conditions"])
            status = one.status()
            assert (status["state"], status["ready"]) == ("restarting", False)
            assert status["conditions"] == ["the network of this node failed and is started again: MemoryError"]
            assert "restarting" in repr(one)
            one["a"] = 1
            assert one["a"] == 1
            assert one.start() is one  # it was started, and goes on
            looked.set()
            assert await one.aready(min_peers=1)
            await aeventually(lambda: two.get("a") == 1)
            assert one.status()["state"] == "running"

    trio.run(main)


def test_a_block_that_is_closed_while_its_network_waits_for_the_next_start_stays_closed(monkeypatch):
    monkeypatch.setattr(TIMEOUTS, "first_restart_s", 0.1)

    async def main():
        async with make() as node:
            node._assembly.roles.replica.advance = lambda _: 1 // 0
            node.set("a", 1, ttl=0.01)
            await aeventually(lambda: not node.running)
            await node.aclose()
            del node._assembly.roles.replica.advance
            await trio.sleep(0.3)
            assert not node.running
            assert node.status()["state"] == "closed"

    trio.run(main)


def test_without_a_thread_a_node_works_alone_and_the_next_use_tries_again(monkeypatch):
    def fails(thread):
        raise RuntimeError("can't start new thread")

    with make() as one:
        two = make([address(one)])
        with monkeypatch.context() as patch:
            patch.setattr(threading.Thread, "start", fails)
            assert two.start() is two
            two["a"] = 1
            assert two["a"] == 1
            assert two.status()["state"] == "restarting"
            assert "can't start new thread" in two.status()["conditions"][0]
            assert two.status()["ready"] is False
        time.sleep(0.1)
        two["b"] = 2
        eventually(lambda: one.get("a") == 1 and one.get("b") == 2)
        two.close()
        assert two.running is False


def test_a_block_in_asyncio_works_without_a_thread_and_joins_when_there_is_one(monkeypatch):
    def fails(thread):
        raise RuntimeError("can't start new thread")

    async def main():
        with monkeypatch.context() as patch:
            patch.setattr(threading.Thread, "start", fails)
            two = make([address(one)])
            async with two:
                two["a"] = 1
                assert two.status()["state"] == "restarting"
            assert not two.running, "closed without a thread"
            await two.__aenter__()
            two["b"] = 2
        while one.get("c") != 3:
            two["c"] = 3  # the first write after the pause starts the thread
            await asyncio.sleep(0.01)
        await aeventually(lambda: one.get("a") == 1)  # a write from before the close comes by anti-entropy
        await two.aclose()
        assert not two.running

    with make() as one:
        asyncio.run(asyncio.wait_for(main(), 20))


def test_a_block_in_trio_that_closes_and_starts_a_thread_ends_both():
    async def main():
        async with make() as node:
            await node.aclose()
            node.start()
            assert node.status()["mode"] == "thread"
        return node.running

    assert trio.run(main) is False
    eventually(lambda: threads() == [])  # after Django was imported, each start looks for its reloader for a moment


def test_a_cancelled_block_of_a_node_in_a_thread_of_its_own():
    async def main():
        with trio.move_on_after(0.05):
            async with make(thread=True) as node:
                await trio.sleep_forever()
        return node.running

    assert trio.run(main) is False


def test_the_thread_argument():
    async def threaded():
        async with make(thread=True) as node:
            return node.status()["mode"]

    assert trio.run(threaded) == "thread"

    async def nursery():
        async with make(thread=False) as node:
            return node.status()["mode"]

    assert trio.run(nursery) == "trio"
    with pytest.raises(ConfigError, match="thread=False"):
        asyncio.run(nursery())
    with pytest.raises(ConfigError, match="thread=False"):
        make(thread=False).start()


def test_events_of_peers_are_reported_in_the_thread_of_the_handlers():
    with make(name="one") as one:
        seen = []
        one.on(
            "peer_up", "peer_down", call=lambda e: seen.append((e.kind, e.peer, e.region, threading.current_thread()))
        )
        with make([address(one)], name="two", region="us") as two:
            assert two.wait_ready()
            eventually(lambda: len(seen) == 1)
            eventually(lambda: one.peers[0].lag_ms is not None)
        eventually(lambda: len(seen) == 2)
        assert one.peers[0].lag_ms is None  # nobody knows what it has written since
        assert one.regions["us"] == (0, 0, None)  # it was closed, so it is not missing
        assert one.status()["peers"][0]["lag_ms"] is None
    assert [event[:3] for event in seen] == [("peer_up", "two", "us"), ("peer_down", "two", "us")]
    assert all(thread is not threading.main_thread() for *_, thread in seen)


def test_a_node_that_comes_and_goes_is_logged_once(caplog):
    with caplog.at_level(logging.INFO, "crdtcache"), make(name="one") as one:
        for _ in range(2):
            with make([address(one)], name="two") as two:
                assert two.wait_ready()
            eventually(lambda: not one.peers[-1].connected)
    reported = [record.message for record in caplog.records if record.message.startswith("two (default)")]
    assert [line.split(":")[0] for line in reported] == [
        "two (default) is connected",
        "two (default) is not connected any more",
    ] * 2


def test_a_handler_that_fails_does_not_stop_replication():
    with make() as one, make([address(one)]) as two:

        def handler(event):
            raise RuntimeError("boom")

        two.on(call=handler)
        for i in range(20):
            one[i] = i
        eventually(lambda: len(two) == 20)
        assert two.running


def test_a_handler_may_write_back():
    with make() as one, make([address(one)]) as two:
        two.on("set", prefix="ask:", call=lambda e: two.set("answer:" + e.key[4:], e.value * 2) if e.remote else None)
        assert two.wait_ready()
        one["ask:x"] = 21
        eventually(lambda: one.get("answer:x") == 42)


def test_of_those_who_subscribe_with_scope_one_exactly_one_runs_the_handler():
    with ExitStack() as stack:
        first = stack.enter_context(make(name="0"))
        nodes = [first, *(stack.enter_context(make([address(first)], name=str(i))) for i in (1, 2))]
        assert all(node.wait_ready(min_peers=2) for node in nodes)
        ran: list = []
        every: list = []
        for node in nodes:
            node.on("expired", scope="one", call=lambda e, name=node.name: ran.append((e.key, name)))
            node.on("expired", call=lambda e: every.append(e.key))
        for i in range(60):
            nodes[i % 3][f"k{i}"] = i
        eventually(lambda: all(len(node) == 60 for node in nodes))  # what arrives after its expiry is no event
        for i in range(60):
            assert nodes[i % 3].expire(f"k{i}", 0.1)
        eventually(lambda: len(every) == 180)
        assert sorted(key for key, _ in ran) == sorted(f"k{i}" for i in range(60))
        assert len({name for _, name in ran}) == 3  # the work is shared
    with pytest.raises(ValueError, match="scope"):
        first.on("set", scope="some")


def test_refreshing_ahead_by_an_event():
    """What expires is loaded again by one node, before anybody asks for it."""
    with make() as one, make([address(one)]) as two:
        assert one.wait_ready(min_peers=1)
        assert two.wait_ready()
        runs = []

        def load(x: int) -> int:
            runs.append(x)
            return len(runs)

        for node in (one, two):
            cached = node.cached(key="load:{x}", ttl=60)(load)
            node.on("expired", prefix="load:", scope="one", call=lambda e, f=cached: f.refresh(int(e.key[5:])))
        assert cached(7) == 1
        for count, node in enumerate((one, two, one), 1):
            # What arrives after its expiry is no event.
            eventually(lambda count=count: one.get("load:7") == two.get("load:7") == count)
            assert node.expire("load:7", 0.05)
        eventually(lambda: len(runs) >= 4)
        assert set(runs) == {7}


def lose(node: Node, key: str) -> None:
    """As a bug would: the entry is gone, and the context says that it was accounted for."""
    with node._assembly.state.lock:
        replica = node._assembly.roles.replica
        replica.map.replace(key, None, replica.table.entries[key], node._assembly.state.clock.reading(), remote=True)


def test_repair_brings_back_what_only_a_comparison_can_find():
    seldom = Tuning(compare_ms=600_000)  # none by itself, which would find it before, or answer BUSY
    with ExitStack() as stack:
        first = stack.enter_context(make(name="one", tuning=seldom))
        others = [stack.enter_context(make([address(first)], name=name, tuning=seldom)) for name in ("two", "three")]
        assert all(node.wait_ready(min_peers=2) for node in [first, *others])
        first.update({f"k{i}": i for i in range(2_000)})
        eventually(lambda: equal([first, *others]))
        lose(others[0], "k7")
        assert first.digest() != others[0].digest()
        report = first.repair("two", timeout=10)
        assert (report.ok, report.peers) == (True, 1)
        eventually(lambda: equal([first, others[0]]))
        report = first.repair()
        assert (report.ok, report.peers, report.elapsed < 10) == (True, 2, True)
        eventually(lambda: equal([first, *others]))
        with pytest.raises(ValueError, match="four"):
            first.repair("four")
        assert first.repair(timeout=0).ok is False
    assert first.repair() == (False, 0, 0, 0, pytest.approx(0, abs=1))


@loops()
def test_repair_in_an_event_loop(run):
    async def main():
        async with make() as one, make([address(one)]) as two:
            assert await two.aready()
            two["a"] = 1
            await aeventually(lambda: "a" in one)
            with pytest.raises(WouldBlock, match="arepair"):
                one.repair()
            return (await one.arepair(timeout=10)).ok

    assert run(main) is True


def test_a_cached_function_is_shared_and_invalidated_everywhere():
    runs = []
    with make() as one, make([address(one)]) as two:

        def load(x: int) -> list[int]:
            runs.append(x)
            return [x, len(runs)]

        here, there = one.cached(key="load:{x}")(load), two.cached(key="load:{x}")(load)
        assert two.wait_ready()
        assert here(1) == [1, 1]
        eventually(lambda: "load:1" in two)
        assert there(1) == [1, 1]
        there.invalidate(1)
        eventually(lambda: "load:1" not in one)
        assert here(1) == [1, 2]
    assert runs == [1, 1]


def test_busy_threads_take_shorter_turns_while_it_runs_if_that_is_wanted():
    before = usual_switch_interval()
    with Node(listen=LOCAL, switch_interval="1ms") as first, Node(listen=LOCAL, switch_interval="2ms"):
        assert usual_switch_interval() == 0.001
        first.close()
        assert usual_switch_interval() == 0.002
    assert usual_switch_interval() == before
    with Node(listen=LOCAL):
        assert usual_switch_interval() == before


def test_two_of_one_name_say_so_until_one_is_gone():
    with make(name="web") as elder:
        with make([address(elder)], name="web") as younger:
            assert younger.wait_ready()
            eventually(lambda: all("the name web too" in str(node.status()["conditions"]) for node in (elder, younger)))
            eventually(lambda: elder.status()["ready"])  # not for the moment in which it learns what the younger has
        eventually(lambda: elder.status()["conditions"] == [])
    with make(name="web") as once, make([address(once)], name="web-2") as other:
        assert other.wait_ready()
        assert (once.status()["conditions"], other.status()["conditions"]) == ([], [])
