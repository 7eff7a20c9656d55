"""Elections and confirmed writes between nodes that have threads and sockets of their own."""

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack

import pytest

from crdtcache import Node, Tuning
from crdtcache.process import wait
from crdtcache.testing import LocalCluster
from crdtcache.timeouts import TIMEOUTS
from tests.unit.runtime.test_confirmed_writes import LONG_S
from tests.unit.runtime.test_election import CONFIRMED, at_once
from tests.waiting import eventually


def test_an_ack_that_overtakes_the_rival_s_write_does_not_decide():
    """The later write wins, and it waits behind 9 MB of earlier ones."""
    with LocalCluster(2) as cluster:
        early, late = cluster
        with (
            late._assembly.state.lock
        ):  # its network thread then finds the request for an ack and all these writes together
            adding = ThreadPoolExecutor(1).submit(early.add, "lock", "early", **CONFIRMED)
            eventually(lambda: "lock" in early)
            reading = late._assembly.state.clock.reading()
            for number in range(300):
                late._assembly.roles.replica.operations.put(number, os.urandom(30_000), 0, reading)
            late._assembly.roles.replica.operations.put("lock", "late", 0, reading)
        assert adding.result() is False
        assert early["lock"] == "late"


@pytest.mark.parametrize("counter", [False, True])
def test_workers_that_share_one_copy_have_one_winner(counter):
    with ExitStack() as stack:
        settings = {"cluster": os.urandom(4).hex(), "listen": "127.0.0.1:0", "one_copy_per_host": True}
        nodes = [stack.enter_context(Node(**settings))]
        nodes += [stack.enter_context(Node([nodes[0].status()["address"]], **settings)) for _ in range(2)]
        eventually(lambda: all(node.wait_ready(0) and len(node.peers) == 2 for node in nodes))
        for key in range(20):
            won = at_once(nodes, lambda node, key=key: node.add(key, 1, counter=counter, **CONFIRMED))
            assert won.count(True) == 1


def test_a_stalled_node_delays_one_wait_and_is_awaited_again_when_it_answers():
    with LocalCluster(3, tuning=Tuning(silent_ms=120_000)) as cluster:
        writer, healthy, stalled = cluster
        with stalled._assembly.state.lock:
            writer["k"] = 1
            assert writer.wait_replicated(to="one", timeout=20).ok
            assert writer.wait_replicated(to="region", timeout=0.3, skip_stalled=True).elapsed >= 0.3
            writer["k"] = 2
            second = writer.wait_replicated(to="region", timeout=20, skip_stalled=True)
            assert (second.ok, second.missing, healthy["k"]) == (False, [stalled.name], 2)
            assert second.elapsed < 10
        assert writer.wait_replicated(to="region").ok
        cluster.latency(0.05, stalled)
        writer["k"] = 3
        assert writer.wait_replicated(to="region", skip_stalled=True).ok
        assert stalled["k"] == 3


@pytest.mark.long
@pytest.mark.slow
async def test_all_of_twenty_four_confirm_a_write() -> None:
    """In one thread and one process, which is more work at once than any of them would have alone."""
    async with AsyncExitStack() as stack:
        nodes: list[Node[str, int]] = []
        for _ in range(24):
            peers = [nodes[0].status()["address"]] if nodes else None
            nodes.append(await stack.enter_async_context(Node(peers, listen="127.0.0.1:0")))
        assert await nodes[0].aready(120, min_peers=23)
        for number in range(3):
            nodes[0]["k"] = number
            done = await nodes[0].areplicated(to="all", timeout=60)
            assert done.ok
            assert len(done.acked) == 23


def test_the_ack_wakes_the_writer(monkeypatch):
    monkeypatch.setattr(TIMEOUTS, "woken_poll_s", LONG_S)  # only a frame ends a pause in time
    with LocalCluster(2) as (writer, peer):
        began = wait.now()
        for number in range(10):
            writer._assembly.waiting.write_confirmed(lambda number=number: writer.set("k", number), LONG_S)
            assert peer["k"] == number
        assert wait.now() - began < LONG_S
