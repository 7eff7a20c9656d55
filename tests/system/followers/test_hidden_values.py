"""Workers return no deleted value while the successor of their killed replica cannot bootstrap."""

import os
import signal
import sys
import threading
from contextlib import ExitStack

import pytest

from tests.ports import free_port
from tests.system.followers.support import Worker, eventually, replicas_in

pytestmark = [pytest.mark.skipif(sys.platform != "linux", reason="the tests find replicas in /proc"), pytest.mark.slow]

_LINK = "cache._assembly.roles.connection.upstream_link"
_LONG_TIMEOUTS = """
from crdtcache.timeouts import TIMEOUTS
TIMEOUTS.successor_s = TIMEOUTS.reconnect_s = TIMEOUTS.answer_s = 60
TIMEOUTS.upstream_ns = 60 * 10**9
"""


@pytest.fixture
def successor(host):
    """A worker whose new replica waits for a frozen host, and the function that thaws that host."""
    peers = [f"127.0.0.1:{free_port()}" for _ in range(2)]
    with ExitStack() as stack:
        other = stack.enter_context(Worker(host, *peers, listen=peers[1], one_copy_per_host=False))
        settings = {"listen": peers[0], "one_copy_per_host": "process", "path": str(host / "data")}
        worker = stack.enter_context(Worker(host, *peers, **settings))
        assert worker("cache.wait_ready(60)") is True
        [replica] = replicas_in(host)
        killed = worker(f"{_LINK}.upstream_name")
        worker("cache.set_many({'deleted': 'old', 'kept': 'old'})")
        assert worker("cache.wait_replicated(timeout=60).ok") is True
        eventually(lambda: other("cache.get('deleted')") == "old")
        os.kill(replica, signal.SIGSTOP)
        other("cache.delete('deleted')")
        other.freeze()
        thaw = stack.callback(lambda: other.process.send_signal(signal.SIGCONT))
        os.kill(replica, signal.SIGKILL)
        eventually(lambda: worker(f"{_LINK}.upstream_name") not in ("", killed))
        yield worker, thaw


def test_a_deleted_value_does_not_return_from_the_disk_or_a_queue(successor):
    worker, thaw = successor
    assert worker("[cache.get('deleted'), cache.get('deleted'), cache.add('kept', 'new')]") == [None, None, False]
    assert worker("cache.get_or_set('kept', 'new')") == "new"
    thaw()
    eventually(lambda: worker("[cache.get('kept'), cache.get('deleted')]") == ["old", None])


@pytest.mark.parametrize(("call", "left"), [("get_or_set", "old"), ("pop", None)])
def test_a_call_that_outwaits_the_successor_finds_the_value(successor, call, left):
    worker, thaw = successor
    assert worker(f"exec({_LONG_TIMEOUTS!r})") is None
    threading.Timer(0.2, thaw).start()
    assert worker(f"[cache.{call}('kept', 'new'), cache.get('kept')]") == ["old", left]
