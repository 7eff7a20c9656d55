"""A restart brings back the sessions that were in memory, also if the value log has copies of them.

Key GC forgets a session that no replica has in memory.
"""

import time

import pytest

from crdtcache.contrib.sessions import Sessions
from crdtcache.testing import Simulation, sleep

pytestmark = pytest.mark.slow


class Shop:
    def __init__(self, node):
        self.node = node
        self.sessions = Sessions(node, ttl="30d")

    def log_in(self, count):
        return [self.sessions.log_in("Ada", {"cart": "x" * 100}) for _ in range(count)]

    def found(self, tokens):
        return sum(self.sessions.get(token) is not None for token in tokens)

    def in_memory(self, tokens):
        return [token for token in tokens if self.node.peek(f"session:{token}") is not None]

    def make_room(self, tokens):
        for token in tokens:
            self.sessions.log_out(token)
        self.node.delete_many([key for key in self.node if key.startswith("page:")])

    def crawl(self, seconds):
        for _ in range(seconds):
            self.node.set_many({f"page:{time.time()}:{number}": "text" * 100 for number in range(100)})
            time.sleep(1)


def restart(sim, fault):
    sleep(1)
    sim.fault(fault, "all", 1)
    sim.settle()


def test_sessions_that_were_saved_before_their_flag_outlive_a_crash_and_key_gc():
    with Simulation(Shop, 1, path="cache", durability="safe", max_bytes=160_000) as sim:
        tokens = sim.call(Shop.log_in, 5)
        sim.call(Shop.crawl, 10)
        restart(sim, "crash")
        sleep(200)  # until no round keeps keys for members that the former process may have known
        sim.call(Shop.crawl, 10)
        assert sim.call(Shop.found, tokens) == 5


@pytest.mark.parametrize("limit", [{"maxsize": 40}, {"max_bytes": 160_000}])
def test_later_pages_leave_sessions_their_room(limit):
    with Simulation(Shop, 1, path="cache", durability="safe", **limit) as sim:
        tokens = sim.call(Shop.log_in, 5)
        sim.call(Shop.crawl, 10)
        restart(sim, "crash")
        assert sim.call(Shop.in_memory, tokens) == tokens


def test_a_session_that_was_evicted_and_read_back_returns_to_memory():
    with Simulation(Shop, 1, path="cache", maxsize=40) as sim:
        first, *_ = sim.call(Shop.log_in, 30)
        sim.call(Shop.crawl, 2)
        assert sim.call(Shop.in_memory, [first]) == []
        assert sim.call(Shop.found, [first]) == 1
        sim.call(Shop.crawl, 5)
        restart(sim, "crash")
        assert sim.call(Shop.in_memory, [first]) == [first]


def test_sessions_that_one_restart_has_read_back_return_after_the_next():
    with Simulation(Shop, 1, path="cache", maxsize=40) as sim:
        idle = sim.call(Shop.log_in, 2)
        restart(sim, "deploy")  # the order of use now names them
        flood = sim.call(Shop.log_in, 25)
        sim.call(Shop.crawl, 1)
        assert sim.call(Shop.in_memory, idle) == []
        sim.call(Shop.make_room, flood)
        restart(sim, "crash")
        assert sim.call(Shop.in_memory, idle) == idle
        sim.call(Shop.crawl, 3)
        restart(sim, "crash")
        assert sim.call(Shop.in_memory, idle) == idle


def test_sessions_beyond_their_share_stay_on_the_disk():
    with Simulation(Shop, 1, path="cache", durability="safe", maxsize=40) as sim:
        tokens = sim.call(Shop.log_in, 30)
        sim.call(Shop.crawl, 2)
        restart(sim, "crash")
        assert sim.call(Shop.in_memory, tokens) == tokens[10:]
        assert sim.call(Shop.found, tokens) == 30


def test_evicted_sessions_displace_no_used_ones_at_a_restart():
    with Simulation(Shop, 1, path="cache", maxsize=40) as sim:
        tokens = []
        for _ in range(60):
            tokens += sim.call(Shop.log_in, 1)
            assert sim.call(Shop.found, tokens[-1:]) == 1
        sim.call(Shop.crawl, 2)
        used = sim.call(Shop.in_memory, tokens)
        assert used == tokens[40:]
        restart(sim, "deploy")
        sim.call(Shop.crawl, 2)
        assert sim.call(Shop.in_memory, tokens) == used
