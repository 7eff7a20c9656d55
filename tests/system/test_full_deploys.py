"""A full cache of real nodes is deployed and scaled in, and its users stay logged in."""

from contextlib import ExitStack

import pytest

from crdtcache import Node
from crdtcache.contrib.flask import CrdtCache
from tests.waiting import LIMIT_S, eventually

pytestmark = pytest.mark.slow

MAXSIZE = 200


class Host:
    """One node behind the backend of Flask, with the calls that Flask-Session makes."""

    def __init__(self, stack, others):
        peers = [other.node.status()["address"] for other in others] or None
        self.node = stack.enter_context(Node(peers, listen="127.0.0.1:0", maxsize=MAXSIZE, control=False))
        assert self.node.wait_ready(LIMIT_S, min_peers=len(others))
        self.cache = CrdtCache(self.node)

    def log_in(self, user):
        assert self.cache.set(f"session:{user}", {"user": user}, timeout=3_600)
        return user

    def who(self, cookie):
        return (self.cache.get(f"session:{cookie}") or {}).get("user")


def fill(hosts, name, count):
    for number in range(count):
        hosts[number % len(hosts)].node[f"page:{name}:{number}"] = "<html>"
    assert all(host.node.wait_replicated(to="all", timeout=LIMIT_S) for host in hosts)


@pytest.mark.parametrize("event", ["start first", "stop first", "four to two"])
def test_the_sessions_of_flask_survive(event):
    with ExitStack() as stack:
        hosts = []
        for _ in range(4):
            hosts.append(Host(stack, hosts))
        eventually(lambda: all(sum(peer.connected for peer in host.node.peers) == 3 for host in hosts))
        fill(hosts, "old", 4 * MAXSIZE)
        cookies = {f"user{number}": hosts[number % 4].log_in(f"user{number}") for number in range(20)}
        fill(hosts, "new", MAXSIZE // 2)  # now only its own host has each session
        for _ in range(2 if event == "four to two" else 4):
            if event == "start first":
                hosts.append(Host(stack, hosts))
            hosts.pop(0).node.close(LIMIT_S)
            if event == "stop first":
                hosts.append(Host(stack, hosts))
        assert [hosts[-1].who(cookie) for cookie in cookies.values()] == list(cookies)
