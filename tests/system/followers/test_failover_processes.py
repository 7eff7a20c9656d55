"""A failover on real processes with TLS. `test_failover.py` has the rules, in virtual time."""

import os
import signal
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.system.followers import double_kill
from tests.system.followers.site import site
from tests.waiting import LIMIT_S, eventually

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="it needs several loopback addresses, and /proc")

HEAVY_MODULES = "[name for name in ('trio', 'cryptography', 'crdtcache.network.security.hello') if name in sys.modules]"


def delay_successors(worker, until):
    """Let the replicas that `worker` starts wait for the file `until`, so that a late test still stops them in time."""
    wait = f"import time\nwhile not os.path.exists({str(until)!r}): time.sleep(0.01)\nmain(order)"
    patch = f"from crdtcache.followers import spawn_replica as s; s._BOOT = s._BOOT.replace('main(order)', {wait!r})"
    assert worker(f"exec({patch!r})") is None


@pytest.mark.parametrize("concurrency", ["threads", pytest.param("gevent", marks=pytest.mark.long)])
def test_workers_bridge_a_kill_at_the_neighbour_and_return(concurrency, tmp_path):
    pytest.importorskip(concurrency.replace("threads", "threading"))
    with site() as pair:
        worker = pair.worker(0, concurrency=concurrency)
        other = pair.worker(1)
        pair.await_ready()
        token = other("post(lambda: sessions.log_in(7))")
        assert worker(HEAVY_MODULES) == []

        delay_successors(worker, until=tmp_path / "held")
        successor = pair.kill_and_hold(0)
        (tmp_path / "held").touch()
        assert worker(f"sessions.aget({token!r})") == {"user": 7}
        assert worker(f"sessions.get({token!r})") == {"user": 7}
        assert worker.neighbour == other("cache.status()['host']['full_node']")
        assert worker(HEAVY_MODULES) == ["crdtcache.network.security.hello"]
        assert worker("takes('job')") is True
        assert worker("post(lambda: cache.incr('count'))") == 1

        newcomer = pair.worker(0, concurrency=concurrency)
        assert newcomer(f"sessions.get({token!r})") == {"user": 7}
        assert newcomer.neighbour == worker.neighbour
        newcomer(f"post(lambda: sessions.log_out({token!r}))")
        assert [each(f"sessions.get({token!r})") for each in (worker, other)] == [None, None]

        os.kill(successor, signal.SIGCONT)
        eventually(lambda: worker.is_ready_at_home() and newcomer.is_ready_at_home())
        assert worker(f"[sessions.get({token!r}), cache.fetch('count', None, 60)]") == [None, 1]
        assert worker("cache.wait_replicated(to='region', timeout=20).why") == ""


@pytest.mark.long
def test_concurrent_asyncio_requests_cross_a_kill_without_a_failure_or_a_lost_write(tmp_path):
    with ThreadPoolExecutor(1) as pool, site() as pair:
        worker = pair.worker(0)
        other = pair.worker(1)
        pair.await_ready()
        token = other("post(lambda: sessions.log_in(7))")
        delay_successors(worker, until=tmp_path / "held")
        serving = pool.submit(worker, f"visit_until_away({token!r}, tasks=20)")
        eventually(lambda: other("cache.get('visits:19')"))

        successor = pair.kill_and_hold(0)
        (tmp_path / "held").touch()
        visits = serving.result(LIMIT_S)
        stored = "[cache.get(f'visits:{number}') for number in range(20)]"
        assert other(stored) == visits

        os.kill(successor, signal.SIGCONT)
        eventually(worker.is_ready_at_home)
        assert worker(stored) == visits


@pytest.mark.long
def test_a_worker_shows_its_own_secrets_and_not_those_of_a_replica_from_before_a_rotation(tmp_path):
    with site(has_disks=False) as pair:
        old = pair.secret
        new = os.urandom(20).hex()
        assert pair.worker(0)("cache.status()['host']['full_node']")
        pair.secret = f"{old},{new}"
        worker = pair.worker(0)
        assert worker("cache.status()['host']['full_node']")
        former = pair.replica(0)
        pair.workers[0].process.kill()
        eventually(lambda: former not in pair.replicas(0))
        pair.secret = new
        other = pair.worker(1)
        pair.await_ready(worker, other)

        delay_successors(worker, until=tmp_path / "held")
        pair.kill_and_hold(0)
        (tmp_path / "held").touch()
        eventually(lambda: worker.neighbour)


@pytest.mark.long
@pytest.mark.parametrize("has_disks", [True, False])
def test_a_kill_of_both_replicas_undoes_no_delete(has_disks):
    assert double_kill.play(3, has_disks=has_disks) == [set()] * 3
