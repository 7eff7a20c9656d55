"""The lock that Django's backend and dogpile.cache share."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from crdtcache import Node
from crdtcache.contrib._shared.first_use import FirstUse
from crdtcache.contrib.lock import Lock, LockError, LockNotOwnedError
from tests.waiting import LIMIT_S, eventually


@pytest.mark.parametrize("wait_s", [1.0, None])
@pytest.mark.parametrize("role", [{"follow": True}, {"listen": "127.0.0.1:0"}])
def test_a_blocking_acquire_on_a_closed_worker_raises_and_names_the_cause(role, wait_s):
    with Node(listen="127.0.0.1:0") as seed:
        with Node([seed.status()["address"]], **role) as worker:
            lock = Lock(FirstUse(worker, LIMIT_S), wait_s, "report", 60)
            with lock:
                assert lock.owned()
        assert not lock.acquire(blocking=False)
        for acquire in lock.acquire, lambda: lock.acquire(blocking_timeout=LIMIT_S), lock.__enter__:
            with pytest.raises(LockError, match="this node is closed"):
                acquire()


@pytest.fixture
def node(fake_clock):
    with Node(listen=None, control=False, clock=fake_clock) as node:
        yield node


def lock_of(node, timeout=60, **options):
    return Lock(FirstUse(node, LIMIT_S), 1.0, "report", timeout, **options)


def test_a_release_keeps_the_token_of_a_thread_that_has_acquired_the_object_meanwhile(node, monkeypatch):
    lock = lock_of(node, thread_local=False)
    with ThreadPoolExecutor(1) as other, monkeypatch.context() as patch, lock:
        patch.setattr(node._waiting, "wait_region", lambda _: other.submit(lock.acquire).result())
    assert lock.locked()
    lock.release()
    assert not lock.locked()


def test_a_thread_whose_lock_has_expired_leaves_that_of_its_successor_on_the_same_object(node, fake_clock):
    lock = lock_of(node, thread_local=False)
    assert lock.acquire()
    fake_clock.tick(61)
    with ThreadPoolExecutor(1) as other:
        assert other.submit(lock.acquire).result()
        assert not lock.owned()
        with pytest.raises(LockNotOwnedError):
            lock.release()
        other.submit(lock.release).result()
    assert not lock.locked()


@pytest.mark.parametrize("taken", ["job-7", b"job-7"])
@pytest.mark.parametrize("passed", ["job-7", b"job-7"])
def test_a_token_that_is_passed_on_extends_and_releases_the_lock(node, taken, passed):
    assert lock_of(node).acquire(token=taken)
    heir = lock_of(node)
    with pytest.raises(LockNotOwnedError):
        heir.do_release("job-8")
    heir.local.token = passed
    assert heir.extend(30)
    assert node.ttl("__lock__:report") == 90
    heir.release()
    assert lock_of(node).acquire(blocking=False, token=taken)
    heir.do_release(passed)
    assert not heir.locked()


def test_a_lock_is_renewed_until_its_thread_ends(node, fake_clock, caplog):
    lock = lock_of(node, 0.09, renew=True)
    with ThreadPoolExecutor(1) as holder:
        assert holder.submit(lock.acquire).result()
        fake_clock.tick(0.05)
        eventually(lambda: node.ttl("__lock__:report") > 0.08)
    eventually(lambda: "no longer renewed" in caplog.text)


def test_the_error_of_the_block_goes_before_that_of_a_lost_lock(node):
    with pytest.raises(ZeroDivisionError), lock_of(node):
        divmod(node.delete("__lock__:report"), 0)
