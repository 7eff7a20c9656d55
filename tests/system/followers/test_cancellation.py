"""A cancelled call leaves no lock without a holder, and no invalidation undone."""

import asyncio
import signal
import subprocess
import sys
import threading
from functools import partial

import pytest
import trio

from crdtcache import Node
from crdtcache.node import assembly_of
from tests.extras import needed
from tests.system.followers.support import Worker, address_of, distant, eventually, following


def cancel_in_asyncio(call):
    async def main():
        task = asyncio.create_task(call())
        await asyncio.sleep(0)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    asyncio.run(main())


def cancel_in_trio(call):
    async def main():
        with trio.CancelScope() as scope:
            scope.cancel()
            await call()
        assert scope.cancelled_caught

    trio.run(main)


@pytest.mark.slow
@pytest.mark.skipif(not hasattr(signal, "SIGSTOP"), reason="no SIGSTOP here")
@pytest.mark.usefixtures("long_timeouts")
@pytest.mark.parametrize("follow", [False, True])
def test_a_cancelled_add_frees_its_key(host, follow):
    proposals = [("mine", False), (1, True), (0, True)]  # a value, a counter as a value, and one as a register
    cases = list(
        enumerate((cancel, *proposal) for cancel in (cancel_in_asyncio, cancel_in_trio) for proposal in proposals)
    )
    with Worker(host, one_copy_per_host=False) as other, Node([other.address], listen=None, follow=follow) as node:
        assert node.wait_ready(30)
        assert not node.get_many(range(len(cases)))  # so a follower sends its proposals at once
        other.freeze()
        for key, (cancel, value, counter) in cases:
            cancel(partial(node.aadd, key, value, "1h", confirm="region", timeout=30, counter=counter))
        other.process.send_signal(signal.SIGCONT)
        assert node.wait_replicated(to="region", timeout=30).ok
        for key, _ in cases:
            eventually(partial(other, f"cache.add({key}, 'next', confirm='region')"))


def test_an_add_that_is_cancelled_while_it_waits_for_the_disk_frees_its_key():
    node, saving, saved = Node(listen=None), threading.Event(), threading.Event()
    assembly_of(node).state.saved = lambda: saving.set() or saved.wait(30)

    async def main():
        task = asyncio.create_task(node.aadd("lock", "mine"))
        await asyncio.to_thread(saving.wait, 30)
        assert "lock" in node
        task.cancel()
        await asyncio.wait([task])
        saved.set()

    asyncio.run(main())
    assert node.add("lock", "next")


@pytest.mark.slow
@pytest.mark.usefixtures("long_timeouts")
def test_a_cancelled_removal_is_made_and_a_cancelled_increment_is_not():
    with Node(listen="127.0.0.1:0") as replica, following(address_of(replica)) as node:
        replica.update(lock="mine", count=1)
        replica.set("session", "Ada", tags=["user"])
        node.wait_replicated(timeout=30)
        with assembly_of(replica).state.lock:  # no answer comes before the cancellations
            for call, key in ((node.adelete, "lock"), (node.ainvalidate_tags, "user"), (node.aincr, "count")):
                cancel_in_trio(partial(call, key))
        assert node.wait_replicated(timeout=30).ok
        assert replica.get_many(["lock", "session", "count"]) == {"count": 1}


GREEN = """
from gevent import monkey; monkey.patch_all()
import gevent, sys
from crdtcache import Node
from crdtcache.contrib._shared.first_use import FirstUse
from crdtcache.contrib.lock import Lock

node = Node([sys.argv[1]], follow=True).start()
first_use = FirstUse(node, 30)

def work(name):
    with Lock(first_use, 30, name):
        node.evict(name)  # so the release waits, too

first_use.node()
for number in range(40):
    greenlet = gevent.spawn(work, f"lock:{number}")
    gevent.sleep(number / 1_000)
    greenlet.kill()
for number in range(40):
    assert Lock(first_use, 30, f"lock:{number}").acquire(blocking_timeout=20), number
"""


@pytest.mark.slow
def test_a_greenlet_that_is_killed_at_any_moment_leaves_no_lock():
    needed("gevent")
    with Node(listen="127.0.0.1:0") as replica, distant(address_of(replica), 0.003) as far:
        done = subprocess.run(
            [sys.executable, "-c", GREEN, far], capture_output=True, text=True, timeout=90, check=False
        )
    assert done.returncode == 0, done.stderr
