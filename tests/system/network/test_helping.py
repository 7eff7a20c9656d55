"""While the thread that reads the sockets waits for the GIL, a lookup applies a few small frames in its place."""

from __future__ import annotations

import itertools
import os
import sys
import threading
from contextlib import ExitStack, contextmanager

import pytest

from crdtcache import Node
from crdtcache.native import compiled, extension
from crdtcache.network.frame_mover import FrameMover
from crdtcache.node import assembly_of
from crdtcache.process.fork_hooks import unforked
from tests.system.followers.support import address_of, following
from tests.waiting import LIMIT_S, aeventually, eventually

pytestmark = pytest.mark.skipif(not hasattr(extension, "wait_ready"), reason="needs the extension on Linux")

both_roles = pytest.mark.parametrize("role", ["replica", "follower"])
SECRET = "a secret that is long enough for any check"


class Stall:
    """Holds the reading thread of `node` where it waits for the GIL: after its wait for the sockets."""

    def __init__(self, node, monkeypatch):
        self._may_run, self.is_held, lock, wait = threading.Event(), False, node._state.lock, compiled.wait_ready
        self._may_run.set()

        def wait_and_stall(epoll, seconds, of, mailbox):
            ready = wait(epoll, seconds, of, mailbox)
            if of is lock:
                self.is_held = not self._may_run.is_set()
                self._may_run.wait(2 * LIMIT_S)
                self.is_held = False
            return ready

        monkeypatch.setattr(compiled, "wait_ready", wait_and_stall)

    @contextmanager
    def __call__(self, writer):
        self._may_run.clear()
        try:
            eventually(lambda: self.is_held or not writer.set("key", "before"))
            yield
        finally:
            self._may_run.set()
            eventually(lambda: not self.is_held)


@pytest.fixture
def role():
    return "replica"


@pytest.fixture
def nodes(role, monkeypatch):
    """A writer, a reader that has the key, and what stalls the reader's thread."""
    with ExitStack() as stack:
        writer = stack.enter_context(Node(listen="127.0.0.1:0", control=False, secret=SECRET))
        if role == "follower":
            reader = stack.enter_context(following(address_of(writer), secret=SECRET))
        else:
            reader = stack.enter_context(Node([address_of(writer)], listen=None, control=False, secret=SECRET))
        writer["key"] = "before"
        assert reader.wait_ready(LIMIT_S)
        eventually(lambda: reader.get("key"))
        yield writer, reader, Stall(reader, monkeypatch)


def is_helped(writer, reader, stall, check=lambda: None):
    """Whether lookups alone get a new write. They do not if the link's next frame happens to be one for the thread."""
    lock, value = reader._state.lock, f"value {next(_numbers)}"
    with stall(writer):
        eventually(lambda: reader.get("key") in ("before", None) or not lock.mailbox or not writer.set("key", "before"))
        writer["key"] = value
        eventually(lambda: reader.get("key") == value or not lock.mailbox)
        check()
        return bool(lock.mailbox)


_numbers = itertools.count()


@both_roles
def test_a_lookup_sees_a_write_that_the_thread_has_not_read(nodes):
    eventually(lambda: is_helped(*nodes))


def test_a_lookup_acknowledges_a_write(nodes):
    writer, reader, stall = nodes

    def is_acknowledged():
        with stall(writer):
            waiting = threading.Thread(target=lambda: acks.append(writer.wait_replicated(timeout=LIMIT_S)))
            writer["key"], acks = "acknowledged", []
            waiting.start()
            eventually(lambda: reader.get("key") and (acks or not reader._state.lock.mailbox))
            was_stalled = bool(acks and acks[0])
        waiting.join()
        return was_stalled

    eventually(is_acknowledged)


def test_a_listing_names_no_key_whose_delete_the_next_lookup_would_apply(nodes):
    writer, reader, stall = nodes

    def is_left_out():
        writer["gone"] = 1
        eventually(lambda: reader.get("gone"))
        with stall(writer):
            del writer["gone"]
            eventually(lambda: "gone" not in list(reader) or not reader._state.lock.mailbox)
            return reader._state.lock.mailbox

    eventually(is_left_out)


HEAVY = {
    "a large value": lambda node: node.set("heavy", "x" * 30_000),
    "many writes": lambda node: node.set_many(dict.fromkeys([*range(100), "heavy"], 1)),
    "a clear": lambda node: node.clear(),
}


@pytest.mark.parametrize("work", HEAVY)
def test_a_lookup_leaves_heavy_frames_to_the_thread(nodes, work):
    writer, reader, stall = nodes
    writer["kept"] = 1
    eventually(lambda: reader.get("kept"))
    with stall(writer):
        HEAVY[work](writer)
        eventually(lambda: reader.get("kept") and not reader._state.lock.mailbox)
        assert (reader.get("heavy"), reader.get("kept")) == (None, 1)
    eventually(lambda: (reader.get("heavy"), reader.get("kept")) == (writer.get("heavy"), writer.get("kept")))


@pytest.mark.parametrize("name", ["unforked", "turning"])
def test_a_lookup_waits_for_no_lock(nodes, name):
    writer, reader, stall = nodes
    lock = unforked if name == "unforked" else reader._assembly.roles.pump.turning
    is_taken, may_release = threading.Event(), threading.Event()

    def hold():
        with lock:
            is_taken.set()
            may_release.wait(2 * LIMIT_S)

    holder = threading.Thread(target=hold)
    with stall(writer):  # a frame waits from here on
        holder.start()
        is_taken.wait(LIMIT_S)
        assert {reader.get("key") for _ in range(1_000)} == {"before"}
        assert holder.is_alive()
        may_release.set()
        holder.join()


def test_a_lookup_runs_no_handler(nodes):
    writer, reader, stall = nodes
    threads = []
    reader.on("set", call=lambda _: threads.append(threading.current_thread().name))
    eventually(lambda: is_helped(writer, reader, stall, check=threads.clear))
    writer["key"] = "after"
    assert set(eventually(lambda: threads)) == {"crdtcache handlers"}


@both_roles
def test_a_lookup_raises_nothing_when_its_peer_has_gone(nodes):
    writer, reader, stall = nodes
    with stall(writer):
        writer.close(0.05)
        assert {reader.get("key") for _ in range(2_000)} <= {"before", None}
    eventually(lambda: not any(peer.connected for peer in reader.peers))


def test_a_bug_in_the_turn_of_a_lookup_ends_only_the_link(nodes, monkeypatch):
    writer, reader, stall = nodes
    take, struck, found = FrameMover._take, [], []

    def broken(mover, connection, *, is_helped=False):
        if is_helped and not struck:
            struck.append(True)
            raise ZeroDivisionError
        take(mover, connection, is_helped=is_helped)

    def look():
        with stall(writer):
            writer["key"] = "after"
            found.append(eventually(lambda: reader.get("key") and (struck or not reader._state.lock.mailbox)))

    monkeypatch.setattr(FrameMover, "_take", broken)
    while not struck:
        (thread := threading.Thread(target=look)).start()
        thread.join()
        assert found.pop()
    eventually(lambda: reader.get("key") == "after")


class Alarm(TimeoutError):
    """What a signal handler raises. It is an `OSError`, like the errors of sockets."""


def strike(reader, at, handler):
    """Look up until a turn is made, and call `handler` at its call number `at`. Returns whether it had that many."""
    calls, lock = itertools.count(), reader._state.lock
    struck, is_inside, has_helped = [], [], []

    def profile(frame, event, _):
        if frame.f_code.co_name == "take_mail" and event in ("call", "return"):
            is_inside.append(True) if event == "call" else has_helped.append(is_inside.pop())
        elif is_inside and event in ("call", "c_return") and next(calls) == at:  # where Python runs handlers
            struck.append(True)
            handler()

    def look():
        sys.setprofile(profile)
        try:
            reader.get("key")
        finally:
            sys.setprofile(None)
        return struck or has_helped or not lock.mailbox

    eventually(look)
    return bool(struck)


def raise_alarm():
    raise Alarm


@both_roles
@pytest.mark.slow
def test_a_signal_handler_that_raises_anywhere_in_the_turn_of_a_lookup_loses_no_write(nodes):
    writer, reader, stall = nodes
    interval, raised = sys.getswitchinterval(), 0
    for at in range(0, 120, int(os.environ.get("STRIKE_STEP", "13"))):
        with stall(writer):
            writer["key"] = writer[at] = at
            try:
                assert not strike(reader, at, raise_alarm), "the exception was swallowed"
            except Alarm:
                raised += 1
        reader[f"own {at}"] = at
        eventually(lambda: reader.get("key") == reader.get(at) == writer.get(f"own {at}") == at)  # noqa: B023
    assert raised > 2
    eventually(lambda: sys.getswitchinterval() == interval)


@both_roles
def test_what_a_signal_handler_does_in_the_turn_of_a_lookup_is_done_when_the_lookup_returns(nodes):
    writer, reader, stall = nodes

    def is_struck():
        with stall(writer):
            writer["key"] = "after"
            return strike(reader, 8, lambda: reader.set("own", reader._state.interrupts())) and reader.get("own")

    eventually(is_struck)
    eventually(lambda: writer.get("own") and reader.get("key") == "after")


async def test_a_node_in_the_applications_trio_loop_starts_no_thread_for_its_links():
    def pumps():
        return {thread for thread in threading.enumerate() if thread.name == "crdtcache frames"}

    before = pumps()
    async with (
        Node(listen="127.0.0.1:0", control=False, thread=False) as first,
        Node([address_of(first)], listen=None, control=False, thread=False) as second,
    ):
        first["key"] = 1
        await aeventually(lambda: second.get("key"))
        assert pumps() <= before


async def test_a_replica_process_leaves_its_links_to_the_pump_although_it_runs_in_trio(monkeypatch):
    readers, take = set(), FrameMover._take
    replica = Node(listen="127.0.0.1:0", control=False, thread=False)
    assembly_of(replica).roles.serve_as_process({"join": print})

    def note_reader(driver, *arguments, **options):
        if driver is replica._state.driver:
            readers.add(threading.current_thread().name)
        take(driver, *arguments, **options)

    monkeypatch.setattr(FrameMover, "_take", note_reader)
    async with replica, Node([address_of(replica)], listen=None, control=False, thread=False) as peer:
        peer["key"] = 1
        await aeventually(lambda: replica.get("key"))
        assert "crdtcache frames" in readers
