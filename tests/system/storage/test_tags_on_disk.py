"""F3: key GC forgets no tag while a value on a disk needs it, whichever process writes that value."""

from contextlib import ExitStack

import pytest

from crdtcache import Node, Tuning
from crdtcache.node import assembly_of
from crdtcache.testing import FakeClock
from tests.ports import free_port
from tests.waiting import LIMIT_S, eventually

# To a node, a tick of the clock looks like a silent peer or a delayed frame. Neither may close the link here.
LONGER_THAN_A_TICK = Tuning(silent_ms=300_000, max_frame_age_ms=300_000, min_dead_age_ms=600_000)
SMALL = {"maxsize": 50, "max_bytes": "400kB", "control": False, "tuning": LONGER_THAN_A_TICK}


def ghosts_fit(node):
    state = assembly_of(node).state
    with state.lock:
        return state.replica._components.rounds.due_ns() >= 1 << 63


@pytest.mark.parametrize("writer", ["the node with the disk", "a member without one", "a follower"])
def test_a_sliding_session_on_disk_keeps_its_tag(writer, tmp_path):
    address, clock = f"127.0.0.1:{free_port()}", FakeClock(running=True)
    with ExitStack() as nodes:
        disk = cache = nodes.enter_context(Node([address], listen=address, path=tmp_path, clock=clock, **SMALL))
        assert disk.wait_ready(LIMIT_S)
        if writer != "the node with the disk":
            role = {"follow": True} if writer == "a follower" else {"listen": "127.0.0.1:0"}
            cache = nodes.enter_context(Node([address], clock=clock, **role, **SMALL))
            assert cache.wait_ready(LIMIT_S)
        sessions = cache.namespace("session", ttl="30m", sliding=True)
        sessions.set("ada", {"user": 1}, tags=["user:1"])
        assert cache.wait_replicated(to="all", timeout=LIMIT_S) or cache is disk  # before the burst evicts it
        for request in range(40):
            for number in range(150):
                cache[f"page:{request}:{number}"] = "<html>"
            assert cache.wait_replicated(to="all", timeout=LIMIT_S) or cache is disk
            eventually(lambda: ghosts_fit(disk))
            clock.tick("2m")
            assert sessions.fetch("ada", timeout=LIMIT_S) == {"user": 1}, f"request {request}"
            if disk.stats()["rounds"] >= 3:  # when a round begins depends on the node's random origin
                break
        assert disk.stats()["rounds"] >= 3
