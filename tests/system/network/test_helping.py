"""While the thread that reads the sockets waits for the GIL, a lookup steps aside, or helps a follower's."""

import itertools
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress

import pytest

from crdtcache import Node
from crdtcache.cache.state import node_lock
from crdtcache.native import compiled, extension
from crdtcache.network.frame_mover import FrameMover
from crdtcache.node import assembly_of
from tests.switching import usual_switch_interval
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


@pytest.mark.parametrize("role", ["follower"])
def test_a_lookup_outside_the_main_thread_applies_a_write_and_runs_no_handler(nodes):
    writer, reader, _ = nodes
    threads = []
    reader.on("set", call=lambda _: threads.append(threading.current_thread().name))
    with ThreadPoolExecutor(1) as pool:
        eventually(lambda: pool.submit(is_helped, *nodes).result())
    writer["key"] = "after"
    assert set(eventually(lambda: threads)) == {"crdtcache handlers"}


@both_roles
def test_a_lookup_steps_aside_until_the_thread_has_made_its_turn(nodes, monkeypatch):
    writer, reader, stall = nodes
    waits = []

    def let_the_thread_run(acquire, *_):
        stall._may_run.set()
        waits.append(acquire(timeout=LIMIT_S))
        return True

    with stall(writer):
        monkeypatch.setattr(node_lock, "briefly", let_the_thread_run)
        writer["key"] = "after"
        eventually(lambda: reader.get("key") == "after")
    assert set(waits) == {True}


@both_roles
def test_the_main_thread_applies_no_frame_and_steps_aside_for_a_slow_thread_in_turns(nodes, monkeypatch):
    writer, reader, stall = nodes
    began_s = node_lock.now() + 2 * LIMIT_S  # after any pause that a lookup has begun
    clock_s, waits = [began_s], []
    writer["kept"] = 1
    eventually(lambda: reader.get("kept"))
    with stall(writer):
        monkeypatch.setattr(node_lock, "now", lambda: clock_s[0])
        monkeypatch.setattr(node_lock, "briefly", lambda *_: waits.append(clock_s[0]))  # the wait times out
        writer["kept"] = 2
        for _ in range(2):
            eventually(lambda: reader.get("kept") == 1 and clock_s[0] in waits)
            assert {reader.get("kept") for _ in range(5_000)} == {1}
            clock_s[0] += node_lock._ASIDE_S
        assert waits == [began_s, began_s + node_lock._ASIDE_S]
        assert not reader._state.lock._aside.wakes
    eventually(lambda: reader.get("kept") == 2)


@both_roles
def test_a_lookup_raises_nothing_when_its_peer_has_gone(nodes):
    writer, reader, stall = nodes
    with stall(writer):
        writer.close(0.05)
        assert {reader.get("key") for _ in range(2_000)} <= {"before", None}
    eventually(lambda: not any(peer.connected for peer in reader.peers))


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


@both_roles
def test_a_signal_handler_in_a_lookup_finds_the_lock_free_and_its_exception_loses_no_write(nodes):
    writer, reader, stall = nodes
    interval = usual_switch_interval()
    was_locked = []

    def handler():
        was_locked.append(reader._state.interrupts())
        raise Alarm

    for at in range(10):
        with stall(writer), suppress(Alarm):
            writer["key"] = at
            assert not strike(reader, at, handler), "the exception was swallowed"
        eventually(lambda: reader.get("key") == at)  # noqa: B023
    assert set(was_locked) == {False}
    eventually(lambda: sys.getswitchinterval() == interval)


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
