"""`Sessions` in a follower, whose replica may be unresponsive."""

import asyncio
import signal
import sys
import tempfile
import threading
from functools import partial

import pytest

from crdtcache import NoAnswer, Node
from crdtcache.contrib.sessions import Sessions
from tests.system.followers.support import Worker, following

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the tests find replicas in /proc")


def blocking(sessions, name, *arguments):
    return getattr(sessions, name)(*arguments)


def awaited(sessions, name, *arguments):
    return asyncio.run(getattr(sessions, f"a{name}")(*arguments))


@pytest.mark.parametrize(("call", "first"), [(blocking, "log_out"), (awaited, "save"), (awaited, "log_in")])
def test_each_call_raises_in_an_outage_and_a_log_out_stays_queued(host, call, first):
    with Worker(host, one_copy_per_host=False) as replica, following(replica.address) as node:
        call_waiting = partial(call, Sessions(node, outage_timeout=60))
        hasty = partial(call, Sessions(node, outage_timeout=0.1))
        tokens = [call_waiting("log_in", user) for user in range(3)]
        calls = {
            "log_in": [3],
            "get": [tokens[0]],
            "save": [tokens[0], {}],
            "log_out": [tokens[1]],
            "log_out_everywhere": [2],
        }
        replica.freeze()
        for name in (first, *calls):  # the first one comes before the follower has noticed the outage
            with pytest.raises(NoAnswer):
                hasty(name, *calls[name])
        threading.Timer(0.2, replica.process.send_signal, [signal.SIGCONT]).start()
        assert [call_waiting("get", token) for token in tokens] == [{"user": 0}, None, None]
        node.wait_replicated(timeout=30)
        assert replica(f"[cache.get('session:' + token) for token in {tokens}]") == [{"user": 0}, None, None]


@pytest.mark.parametrize("call", [blocking, awaited])
def test_followers_share_sessions_that_exceed_their_own_memory(host, call):
    with (
        Worker(host, one_copy_per_host=False) as replica,
        following(replica.address, follower_max_bytes="20kB") as node,
        following(replica.address, follower_max_bytes="20kB") as neighbour,
    ):
        one = partial(call, Sessions(node))
        other = partial(call, Sessions(neighbour))
        replica("cache.set('session:old', {'user': 42}, '30m', tags=['session:old'])")
        tokens = ["old", one("log_in", 42)]
        for token in tokens:
            other("save", token, {"draft": "x" * 50_000})
            assert one("get", token) == {"user": 42, "draft": "x" * 50_000}
        other("log_out_everywhere", 42)
        tokens.append(other("log_in", 42))
        assert [one("get", token) for token in tokens] == [None, None, {"user": 42}]


@pytest.mark.parametrize("call", [blocking, awaited])
def test_workers_of_a_replica_process_see_a_log_out_everywhere(host, monkeypatch, call):
    """The value of such a session stays in shared memory, and only its tag shows that it has ended."""
    monkeypatch.setenv("TMPDIR", str(host))
    monkeypatch.setattr(tempfile, "tempdir", str(host))
    settings = {"one_copy_per_host": "process", "listen": "127.0.0.1:0"}
    with Node(name="one", **settings) as node, Node(name="other", **settings) as neighbour:
        one = partial(call, Sessions(node))
        other = partial(call, Sessions(neighbour))
        token = one("log_in", 42)
        assert other("get", token) == {"user": 42}
        one("log_out_everywhere", 42)
        assert other("get", token) is None


def test_a_closed_follower_serves_neither_a_session_nor_an_old_permission(host):
    with Worker(host, one_copy_per_host=False) as replica, following(replica.address) as node:
        sessions = Sessions(node)
        roles = node.namespace("role", ttl="1d")
        token = sessions.log_in(42)
        roles["ada"] = "admin"
        assert sessions.get(token) == {"user": 42}
        node.close()
        with pytest.raises(NoAnswer, match="no sessions with its peers: the node is closed"):
            sessions.get(token)
        assert (roles.get("ada"), node.get("role:ada")) == (None, None)
