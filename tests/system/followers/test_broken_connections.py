"""A confirmed write awaits a follower that may not know that its connection has ended, and none that is dead."""

import select
import socket
import struct
import sys
import threading
from contextlib import contextmanager

import pytest

from crdtcache import Node
from crdtcache.followers.protocol import messages
from tests.system.followers.support import Worker, address_of, eventually, following, led

pytestmark = [pytest.mark.skipif(sys.platform != "linux", reason="the errors are those of Linux"), pytest.mark.slow]


@contextmanager
def proxy(address):
    """Another address of a replica, for one connection, and a function that resets only the replica's end of it."""
    name, _, port = address.rpartition(":")
    resets = threading.Event()
    ends = []

    def carry():
        near = listener.accept()[0]
        ends.append(near)
        with socket.create_connection((name, int(port))) as far:
            far.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            while not resets.is_set():
                for source in select.select([near, far], [], [], 0.01)[0]:
                    (far if source is near else near).sendall(source.recv(65_536))

    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(20)
        thread = threading.Thread(target=carry)
        thread.start()
        try:
            yield f"127.0.0.1:{listener.getsockname()[1]}", resets.set
        finally:
            resets.set()
            thread.join()
            for end in ends:
                end.close()


def upstream_in(replica):
    return replica._assembly.roles.upstream


def awaited_after_the_end(replica):
    """The followers for which a write must wait, once the replica has noticed the end of the only connection."""
    upstream, state = upstream_in(replica), replica._state
    eventually(lambda: not upstream.followers)
    with state.lock:
        return upstream.barriers.lagging(upstream.barriers.begin(state.clock.reading()), state.clock.reading())


@pytest.mark.parametrize("writer", [pytest.param("the upstream", marks=pytest.mark.long), "its peer"])
def test_a_logout_awaits_a_follower_whose_proxy_has_reset_the_other_end(writer):
    with (
        Node(listen="127.0.0.1:0", control=False) as replica,
        proxy(address_of(replica)) as (address, reset),
        following(address) as follower,
        Node([address_of(replica)], listen="127.0.0.1:0", control=False) as peer,
    ):
        assert peer.wait_ready(20)
        replica["session"] = "in"
        assert replica.wait_replicated(to="all", timeout=20)
        eventually(lambda: follower.get("session"))
        reset()
        eventually(lambda: not upstream_in(replica).followers)
        node = replica if writer == "the upstream" else peer
        node.delete("session")
        assert node.wait_replicated(to="all", timeout=20)
        assert follower.get("session") is None


def test_a_follower_that_closes_is_not_awaited():
    with led() as (replica, follower):
        follower["session"] = "in"
        follower.close()
        assert awaited_after_the_end(replica) == []


def test_a_killed_follower_of_another_host_is_not_awaited(host):
    with Node(listen="127.0.0.1:0", control=False) as replica:
        with Worker(host, address_of(replica), follow=True, one_copy_per_host=False) as follower:
            assert follower("cache.wait_ready(20)") is True
            with replica._state.lock:  # the replica sends nothing more, so no unread byte turns the close into a reset
                follower("time.sleep(0.2)")
                follower.process.kill()
                follower.process.wait()
        assert awaited_after_the_end(replica) == []


@pytest.fixture
def shared_host(host, monkeypatch):
    """A replica in this process, and a frozen worker of its host."""
    monkeypatch.setenv("TMPDIR", str(host))
    monkeypatch.setattr("tempfile.tempdir", None)
    with Node(listen="127.0.0.1:0", one_copy_per_host=True) as replica, Worker(host) as worker:
        assert worker("cache.wait_ready(20)") is True
        assert [each.same_host for each in upstream_in(replica).followers.values()] == [True]
        worker.freeze()
        yield replica, worker


@pytest.mark.parametrize("has_unread_bytes", [False, True])
def test_a_killed_worker_is_not_awaited(shared_host, has_unread_bytes):
    replica, worker = shared_host
    if has_unread_bytes:
        [served] = upstream_in(replica).followers.values()
        with replica._state.lock:
            upstream_in(replica).notify(served, (messages.DECLARED, ""))
        eventually(lambda: not served.notices)
    worker.process.kill()
    assert awaited_after_the_end(replica) == []


def test_a_worker_that_its_replica_has_dropped_is_awaited(shared_host, monkeypatch):
    replica, _ = shared_host
    monkeypatch.setattr("crdtcache.followers.protocol.upstream._MOST_NOTICES", -1)
    assert len(awaited_after_the_end(replica)) == 1
