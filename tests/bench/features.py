"""What ordinary use adds to a call: a peer, a disk and a subscriber to `set`, and being a follower to a hit.

The time of `set` is wall time in a tight loop, so it includes what the node's other threads take from the caller. The
row below it has only the CPU time of the calling thread. Each batch begins when the work of the last one is done. The
subscriber hears of every write, and in a second run only of other keys.
"""

from __future__ import annotations

import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from crdtcache import Node
from tests.bench.calls import SIZE, calling, row
from tests.bench.local import TTL_S, VALUES, names, zipf
from tests.bench.measure import OURS, Figure, Results, take_turns
from tests.bench.stores import wait

PLAIN = "plain node"
PEER = """import sys, crdtcache
with crdtcache.Node(listen="127.0.0.1:0") as node:
    print(node.status()["address"], flush=True)
    sys.stdin.read()
"""
TEXT = VALUES["text"](0)
FOLLOWED = 2_000  # keys; a follower holds them all
SAVED_S = 0.3  # for the disk to catch up between two batches


@contextmanager
def peer() -> Iterator[str]:
    """The address of a node in another process."""
    with subprocess.Popen([sys.executable, "-c", PEER], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        yield process.stdout.readline().decode().strip()


def writes(node: Node[str, Any], keys: list[str], measured: str) -> Results:
    began, used = time.perf_counter_ns(), time.thread_time_ns()
    for key in keys:
        node.set(key, TEXT)
    took, used = time.perf_counter_ns() - began, time.thread_time_ns() - used
    if node.peers:
        assert node.wait_replicated(timeout=60).ok
        assert node.wait_handled(60)
        time.sleep(SAVED_S)
    return {measured: took / len(keys), f"{measured}, CPU": used / len(keys)}


def in_use(address: str, rounds: int, count: int, prefix: str, measured: str) -> list[Figure]:
    keys = zipf(names(SIZE), count, random.Random(1))
    with (
        tempfile.TemporaryDirectory() as folder,
        Node([address], listen="127.0.0.1:0", path=Path(folder, "cache"), ttl=TTL_S) as node,
    ):
        node.on("set", prefix=prefix, call=lambda _: None)
        wait(lambda: any(each.connected for each in node.peers))
        nodes = {OURS: node, PLAIN: Node(listen=None, ttl=TTL_S)}
        return take_turns({name: partial(writes, each, keys, measured) for name, each in nodes.items()}, rounds, "ns")


def followed(address: str, rounds: int, count: int) -> list[Figure]:
    keys = names(FOLLOWED)
    chosen = zipf(keys, count, random.Random(1))
    with Node([address], follow=True, ttl=TTL_S) as follower:
        assert follower.wait_ready(60)
        nodes = {OURS: follower, PLAIN: Node(listen=None, ttl=TTL_S)}
        for node in nodes.values():
            node.set_many(dict.fromkeys(keys, TEXT))
        assert follower.wait_replicated(timeout=60).ok
        assert all(map(follower.get, keys))
        batches = {name: partial(calling, node.get, chosen) for name, node in nodes.items()}
        return take_turns(
            {name: partial(row, "hit in a follower", each) for name, each in batches.items()}, rounds, "ns"
        )


def measure(quick: bool) -> Iterator[Figure]:
    rounds, count = (2, 5_000) if quick else (7, 40_000)
    with peer() as address:
        yield from in_use(address, rounds, count // 2, "", "set with peer, disk and subscriber")
        yield from in_use(address, rounds, count // 2, "other:", "the subscriber hears other keys")
        yield from followed(address, 2 * rounds, count)
