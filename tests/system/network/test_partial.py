"""Real nodes with too little memory for their keys."""

import subprocess
import sys
import time
from itertools import count

import pytest

from crdtcache import Node
from tests.system.frameworks.stage import free_port
from tests.waiting import eventually

# A process with a node that has little memory. Its arguments are its own address and those of others. When the key
# "last" is here, it prints how much the process has grown since it was started.
SMALL = """
import ctypes, gc, os, sys
from pathlib import Path
from crdtcache import Node
from crdtcache.process.wait import wait_until

def resident():
    gc.collect()
    ctypes.CDLL(None).malloc_trim(0)  # otherwise memory that Python has freed counts, too
    return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGESIZE")

own, *others = sys.argv[1:]
with Node(others, listen=own, name="small", max_bytes="4MB") as node:
    if not others:
        before = resident()
        for number in range(KEYS):
            node[f"{number:0100}"] = None
        node["last"] = 1
    else:
        assert wait_until(lambda: node.peers and node.peers[0].connected, 60)
        before = resident()
        assert wait_until(lambda: (node.status()["host"] or {}).get("full_node"), 120)  # "last" may arrive earlier
    assert wait_until(lambda: node.get("last") == 1, 120)
    print(resident() - before, node.stats()["live"], flush=True)
"""
KEYS = 60_000  # with an index of 25 MB


@pytest.mark.sampled
@pytest.mark.skipif(sys.platform != "linux", reason="the resident size is read from /proc")
@pytest.mark.parametrize("alone", [True, False])
@pytest.mark.slow
def test_keys_without_values_take_no_more_memory_than_max_bytes(alone: bool, monkeypatch) -> None:
    # With Python's own allocator, one surviving object keeps a free megabyte resident, and chance decides how many do.
    monkeypatch.setenv("PYTHONMALLOC", "malloc")
    addresses = [f"127.0.0.1:{port}" for port in (free_port(), free_port())]
    command = [sys.executable, "-c", SMALL.replace("KEYS", str(KEYS)), addresses[1]]
    if alone:
        grown, keys = map(int, subprocess.run(command, check=True, capture_output=True, timeout=240).stdout.split())
    else:
        with (
            Node([addresses[1]], listen=addresses[0], name="large") as large,
            subprocess.Popen([*command, addresses[0]], stdout=subprocess.PIPE) as small,
        ):
            eventually(lambda: any(peer.connected for peer in large.peers))
            large.update({f"{number:0100}": None for number in range(KEYS)})
            large["last"] = 1
            assert small.stdout is not None
            grown, keys = map(int, small.stdout.readline().split())
            assert len(large) == KEYS + 1
    assert grown < 8_000_000  # some of it belongs to connections and to the allocator
    assert (5_000 if alone else 0) < keys < KEYS // 2


def test_a_node_without_room_for_all_keys_asks_another_one_for_the_rest() -> None:
    addresses = [f"127.0.0.1:{port}" for port in (free_port(), free_port())]
    with (
        Node(addresses, listen=addresses[0], name="large") as large,
        Node(addresses, listen=addresses[1], name="small", max_bytes="200KB") as small,
    ):
        for number in range(3_000):
            large[f"key {number}"] = number
        eventually(lambda: small.status()["partial"])
        assert small.wait_ready(30)
        large["last"] = "value"
        assert large.wait_replicated(to="all", timeout=30).ok
        assert small.fetch("last") == "value"
        assert [small.fetch(f"key {number}") for number in range(3_000)] == list(range(3_000))
        assert small.status()["bytes"] <= 200_000
        assert "is here" in small.inspect("key 0")
        assert len(large) == len(small) == 3_001
        assert not large.status()["partial"]


def test_a_cluster_without_room_for_all_keys_goes_on_as_a_cache_of_the_latest() -> None:
    addresses = [f"127.0.0.1:{port}" for port in (free_port(), free_port())]
    with (
        Node(addresses, listen=addresses[0], name="a", max_bytes="200KB") as a,
        Node(addresses, listen=addresses[1], name="b", max_bytes="200KB") as b,
    ):
        eventually(lambda: all(node.peers and node.peers[0].connected for node in (a, b)))
        numbers = count()

        def both_have_forgotten() -> bool:
            for _ in range(100):
                a[f"key {next(numbers)}"] = None
            return all(node.stats()["forgotten"] > 1_000 for node in (a, b))

        eventually(both_have_forgotten)
        eventually(lambda: all(node.status()["bytes"] <= 200_000 for node in (a, b)))
        eventually(lambda: all(any(peer.connected for peer in node.peers) for node in (a, b)))
        assert not any(node.status()["partial"] for node in (a, b))

        def a_hears_of_it() -> bool:
            b["page"] = "new"
            return a.get("page") == "new"

        eventually(a_hears_of_it)  # the first ones may come while `a` still forgets
        time.sleep(0.002)  # the last write of `b` may still be on its way, and the delete is to be later than that
        del a["page"]
        eventually(lambda: b.get("page") is None)
