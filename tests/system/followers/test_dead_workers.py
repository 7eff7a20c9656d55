"""A replica that hears of a worker only after its death ends as soon as after any other worker's.

It cannot find that pid, just as for a worker of another container, which it would await for a minute.
"""

import os
import signal
import sys
from contextlib import suppress

import pytest

from tests.system.followers.support import Worker, eventually, replicas_in

pytestmark = [pytest.mark.skipif(sys.platform != "linux", reason="the tests find replicas in /proc"), pytest.mark.slow]

_UNDER_A_MINUTE_S = 50
_JOIN_AGAIN = """
source = cache._assembly.roles._components.run.driver._source
source._connection.call(source._join_request(), 30)
source._connection.flush()
"""


def replica_after_its_fork(host):
    """The process that has forked the replica leads the session, and ends."""
    for pid in replicas_in(host):
        with suppress(ProcessLookupError):
            if os.getsid(pid) not in (pid, os.getsid(0)):
                return pid
    return None


def test_the_starter_dies_while_the_replica_starts(host):
    with Worker(host, one_copy_per_host="process"):
        replica = eventually(lambda: replica_after_its_fork(host))
        os.kill(replica, signal.SIGSTOP)
    os.kill(replica, signal.SIGCONT)
    eventually(lambda: not replicas_in(host), _UNDER_A_MINUTE_S)


def test_a_worker_dies_before_the_replica_reads_its_join(host):
    with Worker(host, one_copy_per_host="process") as worker:
        assert worker("cache.wait_ready(60)") is True
        [replica] = replicas_in(host)
        os.kill(replica, signal.SIGSTOP)
        outcome = worker(f"exec({_JOIN_AGAIN!r})")
    os.kill(replica, signal.SIGCONT)
    assert outcome is None
    eventually(lambda: not replicas_in(host), _UNDER_A_MINUTE_S)
