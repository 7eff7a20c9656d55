"""The writes of a request wait for its end, on real sockets and timers."""

import asyncio
import sys

import pytest

from crdtcache import Node
from crdtcache.contrib.middleware import CrdtCacheASGI, CrdtCacheWSGI
from crdtcache.followers.framed_socket import FramedSocket
from crdtcache.followers.held_writes import HeldWrites
from crdtcache.native import extension
from crdtcache.timeouts import TIMEOUTS
from tests.system.followers.support import address_of
from tests.waiting import eventually

needs_timer = pytest.mark.skipif(extension is None or sys.platform != "linux", reason="the timer is in C, on Linux")


@pytest.fixture
def pair(long_timeouts):
    with (
        Node(listen="127.0.0.1:0", control=False) as replica,
        Node([address_of(replica)], follow=True, control=False) as worker,
    ):
        assert worker.wait_ready(60)
        yield replica, worker


@pytest.fixture
def frames(monkeypatch):
    """All frames between workers and replicas."""
    sent = []
    send = FramedSocket.send
    monkeypatch.setattr(FramedSocket, "send", lambda channel, some: sent.extend(some) or send(channel, some))
    return sent


def serve(worker, view):
    CrdtCacheWSGI(lambda *_: [view()], worker, timeout=60)({}, None)


@needs_timer
def test_the_writes_share_a_frame_with_the_request_for_acks(pair, frames, monkeypatch):
    monkeypatch.setattr(TIMEOUTS, "held_write_s", 0.9)
    _, worker = pair
    for _ in range(5):  # a keepalive may take the writes of one request along
        serve(worker, lambda: (worker.set("first", 1), worker.set("second", 2)))
    assert any(b"first" in frame and b"second" in frame and b"replicated" in frame for frame in frames)


def test_a_write_leaves_although_its_request_goes_on(pair):
    replica, worker = pair

    def report_progress():
        for percent in range(10):
            worker["progress"] = percent
            eventually(lambda percent=percent: replica.get("progress") == percent)

    serve(worker, report_progress)


@needs_timer
def test_timers_that_fire_make_the_next_writes_leave_at_once():
    import select

    held = HeldWrites()
    timer = held.open_timer()
    count = 0
    for _ in range(100):
        if held.hold(1e-6):
            count += 1
            assert select.select([timer], [], [], 60)[0]
            held.end(by_loop=True)
    held.close_timer()
    assert 10 <= count <= 20


def test_the_requests_of_one_iteration_share_a_wait_even_if_the_first_is_cancelled(pair, frames):
    replica, worker = pair
    seen = []

    async def app(scope, receive, send):
        worker[scope["path"]] = "saved"
        await send({"type": "http.response.start"})
        seen.append(replica.get(scope["path"]))

    async def five_requests():
        site = CrdtCacheASGI(app, worker, timeout=60)
        scopes = [{"type": "http", "path": f"/{number}"} for number in range(5)]
        first, *others = (asyncio.create_task(site(scope, None, lambda _: asyncio.sleep(0))) for scope in scopes)
        await asyncio.sleep(0)
        first.cancel()
        await asyncio.gather(*others)

    asyncio.run(five_requests())
    assert seen == ["saved"] * 4
    assert b"".join(frames).count(b"replicated") == 1
