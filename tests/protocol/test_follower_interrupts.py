"""A follower's own thread is interrupted: by a signal handler, as at the time limit of a job, or by a dead socket."""

import gc
import socket
import sys
import threading
from contextlib import ExitStack, suppress
from itertools import count
from types import SimpleNamespace

import pytest

from crdtcache.core.entry import live_entry
from crdtcache.followers import shared_memory
from crdtcache.followers.connection import Connection
from crdtcache.followers.framed_socket import FramedSocket
from crdtcache.followers.protocol.messages import WRITE
from crdtcache.followers.protocol.write_queue import Queue, QueuedWrite
from tests.protocol.following import cluster

LIMIT = 1_000_000


class Interrupt(BaseException):
    """What the handler raises."""


class Job:
    """A follower of "a" with a real `Connection`. Its own thread is interrupted at `place`; its driver is not."""

    def __init__(self, place, sockets):
        self.world, self.left, self.sockets = cluster("ab"), place, sockets
        self.process = process = self.world.follower()
        clock = SimpleNamespace(reading=lambda: process.now)
        self.connection = Connection(
            process.follower, process.upstream_link.identity, threading.RLock(), clock, lambda: None
        )
        self.far, self.link, self.written = None, 0, []

    def do(self, act, *arguments):
        """Python runs handlers when a function begins, and when one in C has returned."""

        def profile(frame, event, _):
            path = frame.f_code.co_filename.replace("\\", "/")
            if event in ("call", "c_return") and ("/followers/" in path or "/runtime/" in path):
                self.left -= 1
                if self.left == -1:
                    raise Interrupt

        before = sys.getprofile()
        gc.disable()  # a finalizer would swallow the exception
        sys.setprofile(profile)
        try:
            act(*arguments)
        except Interrupt:
            return False
        finally:
            sys.setprofile(before)
            gc.enable()
        return True

    def put(self, key):
        if self.do(self.process.put, key, "value"):
            self.written.append(key)

    def serve(self):
        upstream, reading = self.world.upstream("a"), self.world.reading("a")
        with suppress(OSError):
            for frame in self.far.receive():
                upstream.receive(self.link, frame, reading)
            upstream.advance(reading)
            for frame in upstream.poll(self.link, reading):
                self.far.send([frame])

    def drive(self):
        for _ in range(4):
            self.connection.exchange()
            if self.connection.channel is None:
                self.world.upstream("a").lost(self.link, self.world.reading("a"))
                ends = [self.sockets.enter_context(end) for end in socket.socketpair()]
                open_memory = shared_memory.opener(self.connection.follower)
                near = FramedSocket(ends[0], LIMIT, tls=None, on_descriptor=open_memory)
                self.far = FramedSocket(ends[1], LIMIT, tls=None, on_descriptor=None)
                self.link = self.world.next_link()
                self.world.upstream("a").connected(self.link, self.world.reading("a"), same_host=False)
                self.connection.attach(near)
            self.serve()

    def work(self):
        self.drive()
        self.put("sent")
        self.put("sent with it")
        self.do(self.connection.flush)
        self.process.follower.ask("missing", self.process.now)
        self.do(self.connection.flush)
        self.serve()
        self.put("sent when the answer is read")
        self.do(self.connection.exchange)
        self.put("queued when the connection ends")
        self.far.end()
        self.do(self.connection.exchange)
        self.put("queued without a connection")
        self.drive()
        self.put("last")
        self.drive()


@pytest.mark.long
@pytest.mark.slow
def test_no_write_that_returned_is_lost():
    for place in count():
        with ExitStack() as sockets:
            job = Job(place, sockets)
            job.work()
        job.world.run(100)
        assert len(job.written) >= 5
        assert [key for key in job.written if job.world.everywhere(key) != ["value"] * 2] == [], f"place {place}"
        if job.left >= 0:
            break
    assert place > 200


@pytest.mark.parametrize(("has_first_arrived", "total", "reported"), [(True, 111, 1), (False, 110, 1), (None, 110, 0)])
def test_only_the_increments_that_a_dead_socket_has_refused_are_sent_again(has_first_arrived, total, reported):
    with ExitStack() as sockets:
        job = Job(0, sockets)
        job.drive()
        follower = job.process.follower
        if has_first_arrived is not None:
            follower.add("orders", 1, 0, job.process.now)
            job.connection.flush()
        if has_first_arrived:
            job.serve()  # its report is never read
        job.far.socket.close()
        follower.add("orders", 10, 0, job.process.now)
        follower.add("orders", 100, 0, job.process.now)
        job.connection.flush()
        assert job.connection.channel is None
        job.drive()
    job.world.run(100)
    assert (job.world.everywhere("orders"), follower.queue.unreported.count) == ([total] * 2, reported)


def test_a_queue_that_drops_writes_keeps_its_accounts():
    job = Job(0, None)
    for place in count():
        queue, job.left = Queue(2_000), place
        for stamp in range(1, 9):
            queue.put(QueuedWrite(WRITE, 1, stamp - 1, stamp, f"k{stamp}", live_entry(stamp, 1, 0, "v")))
        has_ended = job.do(queue.shrink, lambda _: True)
        assert queue.bytes == sum(write.size for write in queue), f"place {place}"
        assert queue.of_key == {write.key: [write] for write in queue}, f"place {place}"
        assert queue.lost >= 8 - len(queue)
        if has_ended:
            break
    assert [(write.lo, write.stamp) for write in queue] == [(0, 6), (6, 7), (7, 8)]
