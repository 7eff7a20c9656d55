"""A waiting writer sends one frame, and the answer wakes it."""

import asyncio
import threading

import pytest

from crdtcache.process import wait
from crdtcache.process.wait import Waiters
from crdtcache.timeouts import TIMEOUTS
from tests.memory import MemoryCluster
from tests.waiting import eventually

LONG_S = 60


@pytest.fixture
def no_polling(monkeypatch):
    """Only a frame ends a pause in time."""
    monkeypatch.setattr(TIMEOUTS, "woken_poll_s", LONG_S)


@pytest.mark.usefixtures("no_polling")
@pytest.mark.parametrize("in_loop", [False, True])
def test_an_event_between_the_check_and_the_sleep_is_not_lost(in_loop):
    waiters, looks, began = Waiters(), [], wait.now()

    def done():
        looks.append(None)
        waker = threading.Thread(target=waiters.wake_all)
        waker.start()
        waker.join()
        return len(looks) == 3

    arguments = (done, LONG_S, LONG_S, waiters)
    assert asyncio.run(wait.await_until(*arguments)) if in_loop else wait.wait_until(*arguments)
    assert wait.now() - began < LONG_S


def test_a_wait_that_is_woken_without_end_times_out():
    waiters = Waiters()
    assert not wait.wait_until(lambda: bool(waiters.wake_all()), 0.05, waiters=waiters)
    assert not waiters.wakes


def test_a_deferred_write_is_sent_although_the_call_fails():
    with MemoryCluster(2) as (writer, peer):

        def write():
            writer["k"] = 1
            raise KeyError

        with pytest.raises(KeyError):
            writer._assembly.waiting.write_confirmed(write, LONG_S)
        eventually(lambda: "k" in peer)
        assert not writer._assembly.waiting._waiters.deferring
