"""The lock that Django's backend and dogpile.cache share."""

from __future__ import annotations

import pytest

from crdtcache import Node
from crdtcache.contrib.first_use import FirstUse
from crdtcache.contrib.lock import Lock, LockError
from tests.waiting import LIMIT_S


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
