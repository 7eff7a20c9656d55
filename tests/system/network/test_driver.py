"""The driver on loopback sockets: ports, addresses, names, full buffers and other threads."""

import gc
import logging
import socket
import time
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from functools import partial
from itertools import pairwise

import pytest
import trio
import trio.lowlevel

from crdtcache.core.events import PeerDown
from crdtcache.core.wire.frames import encode, frame
from crdtcache.core.wire.messages import Pull
from crdtcache.errors import ConfigError
from crdtcache.network.connecting import tcp_sockets
from crdtcache.network.framing import joined
from crdtcache.tuning import Tuning
from tests.conditions import texts
from tests.ports import free_port
from tests.system.network.support import QUICK, Party, drained, raw, running
from tests.unit.network.test_driver import converged, hello_frame, lines
from tests.waiting import aeventually

# ---- the path of a write ------------------------------------------------------------------------------------------


async def test_writes_of_other_threads_wake_the_writers():
    first = Party("a")
    async with running(first.driver):
        second = Party("b", peers=[first.driver.address])
        async with running(second.driver):
            await aeventually(lambda: first.links() == second.links() == 1)

            def write(name):
                for number in range(300):
                    first.set(f"{name}{number}", number)

            async with trio.open_nursery() as nursery:
                for name in "pqr":
                    nursery.start_soon(trio.to_thread.run_sync, write, name)
            await aeventually(lambda: all(second.get(f"{name}299") == 299 for name in "pqr"))
            await converged(first, second)


async def test_a_long_merge_leaves_others_their_turn():
    first = Party("a")
    for number in range(30_000):
        first.set(f"key{number}", number)
    async with running(first.driver):
        second = Party("b", peers=[first.driver.address])
        merged = [0]
        end_turn = second.driver.mover._end_turn

        def note_turn():
            merged.append(len(second.events))
            end_turn()

        second.driver.mover._end_turn = note_turn
        async with running(second.driver):
            await aeventually(lambda: merged[-1] >= 30_000, 60)
    # After each turn the pump serves the other links and the workers. When another thread runs is up to the system.
    assert max(after - before for before, after in pairwise(merged)) < 10_000


async def test_a_call_that_was_given_up_before_it_was_answered_replaces_no_link():
    first = Party("a", tuning=replace(QUICK, silent_ms=60_000))  # the stranger sends no keepalive
    async with running(first.driver):
        stream = await raw(first.driver.address, hello_frame(first))
        await aeventually(lambda: first.links() == 1)
        host, _, port = first.driver.address.rpartition(":")
        for _ in range(5):  # each before the driver has its turn
            with socket.create_connection((host, int(port))) as late:
                late.sendall(hello_frame(first))
        await trio.sleep(0.2)
        assert first.links() == 1
        assert [event for event in first.events if isinstance(event, PeerDown)] == []
        with trio.move_on_after(0.2) as still:
            while await stream.receive_some(65_536):
                pass
        await stream.aclose()
        assert still.cancelled_caught, "the link that was there is there"


async def test_many_small_frames_in_one_read_leave_others_their_turn():
    first = Party("a")
    async with running(first.driver):
        received = 0
        real = first.replica.receive

        def receive(*arguments):
            nonlocal received
            received += 1
            time.sleep(0.001)
            real(*arguments)

        first.replica.receive = receive
        empty = frame(0, [])
        stream = await raw(first.driver.address, hello_frame(first))
        await aeventually(lambda: first.links() == 1)
        await stream.send_all(joined([empty] * 500))
        most = before = 0
        while received < 500:
            await trio.lowlevel.checkpoint()
            most, before = max(most, received - before), received
        assert most <= 20  # of 1 ms each
        await stream.aclose()


async def test_a_member_that_floods_with_requests_gets_half_of_the_time():
    first = Party("a", tuning=Tuning(silent_ms=60_000, keepalive_ms=20_000))
    async with running(first.driver):
        spent = 0.0
        real = first.replica.receive

        def receive(*arguments):
            nonlocal spent
            began = time.monotonic()
            time.sleep(0.002)
            real(*arguments)
            spent += time.monotonic() - began

        stream = await raw(first.driver.address, hello_frame(first))
        await aeventually(lambda: first.links() == 1)
        first.replica.receive = receive
        began = time.monotonic()
        await stream.send_all(joined([frame(0, [encode(Pull(99, 0))])] * 150))
        await aeventually(lambda: spent > 0.3)
        await stream.send_all(joined([frame(0, [])]))
        await aeventually(lambda: first.replica.report.stats()["frames_received"] > 150)
        assert spent < 0.65 * (time.monotonic() - began)
        await stream.aclose()


# ---- refusals -----------------------------------------------------------------------------------------------------


async def test_a_refusal_is_forgotten_if_the_member_has_called_meanwhile():
    """As when the certificates of both are renewed: the refused call ends later than the one that succeeds."""
    called, met = trio.Event(), trio.Event()

    async def refuse(stream):
        called.set()
        await met.wait()
        with suppress(trio.BrokenResourceError):  # a driver that stops during a call leaves the answer unread
            await stream.send_all(b"KEY!")
            await stream.receive_some()

    async with trio.open_nursery() as nursery:
        [listener] = await nursery.start(partial(trio.serve_tcp, refuse, 0, host="127.0.0.1"))
        address = f"127.0.0.1:{listener.socket.getsockname()[1]}"
        first = Party("a", peers=[address])
        async with running(first.driver):
            await called.wait()
            second = Party("b", peers=[first.driver.address], listen=None, advertise=address)
            async with running(second.driver):
                await aeventually(first.links)
                met.set()
                await aeventually(lambda: not first.replica.links.directory.book.addresses[address].calling_ns)
                await trio.sleep(0.1)
                assert texts(first.driver.conditions) == []
        nursery.cancel_scope.cancel()


async def test_without_a_guard_nobody_listens_beyond_loopback():
    for listen, peers in (("0.0.0.0:0", None), ("auto", ["10.0.0.1"]), ("auto", list)):
        party = Party("a", listen=listen, peers=peers)
        with pytest.raises(ConfigError, match="secret="):
            async with running(party.driver):
                raise AssertionError("it listens")
        assert not party.driver.running


async def test_a_port_that_somebody_else_has_is_an_error_at_the_start():
    first = Party("a")
    async with running(first.driver):
        second = Party("b", listen=first.driver.address, cluster="another")
        with pytest.raises(ConfigError, match="in use"):
            async with running(second.driver):
                raise AssertionError("it listens")
        await aeventually(lambda: not first.events)


async def test_workers_that_all_ask_for_one_port_find_each_other_and_inherit_it(caplog):
    caplog.set_level(logging.INFO, "crdtcache")
    first = Party("a", listen=f"127.0.0.1:{free_port()}")
    async with AsyncExitStack() as stack:
        await stack.enter_async_context(running(first.driver))
        wanted = first.driver.address
        workers = [Party(name, listen=wanted, advertise=wanted) for name in "bcd"]
        for worker in workers:
            await stack.enter_async_context(running(worker.driver))
        assert len({party.driver.address for party in (first, *workers)}) == 4
        assert [worker.replica.profile.advertise for worker in workers] == [worker.driver.address for worker in workers]
        await aeventually(lambda: all(party.links() == 3 for party in (first, *workers)))
        await first.driver.stop()
        await aeventually(lambda: "too, which is free now" in caplog.text)
        late = Party("e", peers=[wanted])
        await stack.enter_async_context(running(late.driver))
        await aeventually(lambda: late.links() == 3)
        workers[0].set("x", 1)
        await aeventually(lambda: late.get("x") == 1)
    async with running(Party("f", listen=wanted, cluster="another").driver):
        pass  # the successor has closed it too


@pytest.mark.parametrize("silent_s", [0, 0.6], ids=["at once", "after a slow probe"])
async def test_a_port_whose_owner_is_just_ending_is_taken_over(silent_s, autojump_clock):
    """A worker that starts while the former one ends was refused: "port 7000 is in use"."""
    autojump_clock.autojump_threshold = 0.05  # loopback may take a moment

    async def end(listener):
        stream = await listener.accept()
        await trio.sleep(silent_s)
        await stream.aclose()
        await trio.sleep(0 if silent_s else 0.1)
        await listener.aclose()

    async with trio.open_nursery() as nursery:
        [listener] = await trio.open_tcp_listeners(free_port(), host="127.0.0.1")
        nursery.start_soon(end, listener)
        port = listener.socket.getsockname()[1]
        party = Party("a", listen=f"127.0.0.1:{port}")
        async with running(party.driver):
            assert party.driver.address == f"127.0.0.1:{port}"


async def test_seeds_without_addresses_are_one_warning_and_asked_for_again(caplog, monkeypatch):
    caplog.set_level(logging.DEBUG, "crdtcache")
    first = Party("a")
    async with running(first.driver):
        host, port = first.driver.address.split(":")
        real = socket.getaddrinfo
        answers = []

        def look_up(name, *args, **kwargs):
            if name != "late.example":
                return real(name, *args, **kwargs)
            if not answers:
                raise socket.gaierror(-2, "Name or service not known")
            return answers

        monkeypatch.setattr(tcp_sockets.socket, "getaddrinfo", look_up)
        second = Party("b", peers=[f"late.example:{port}"])
        second.set("x", 1)
        async with running(second.driver):
            text = f"no address for late.example:{port}: Name or service not known; asking again"
            await aeventually(lambda: lines(caplog, logging.DEBUG).count(text) >= 2)
            assert lines(caplog, logging.WARNING).count(text) == 1
            assert texts(second.driver.conditions) == [text]
            answers.append((socket.AF_INET, 1, 6, "", (host, 0)))
            await aeventually(lambda: first.get("x") == 1)
            assert texts(second.driver.conditions) == []


async def test_when_a_member_goes_the_names_are_asked_again(monkeypatch):
    """Behind one name another pod has come: it is met soon, though somebody else is still there."""
    first, stays, up, goes = Party("a", listen=f"127.0.0.1:{free_port()}"), Party("b"), trio.Event(), trio.Event()

    async def comes_and_goes():
        async with running(first.driver):
            up.set()
            await goes.wait()

    async with trio.open_nursery() as nursery, running(stays.driver):
        nursery.start_soon(comes_and_goes)
        await up.wait()
        host, port = first.driver.address.split(":")
        answers = [(socket.AF_INET, 1, 6, "", (host, 0))]
        real = socket.getaddrinfo

        def look_up(name, *args, **kwargs):
            return list(answers) if name == "pods.example" else real(name, *args, **kwargs)

        monkeypatch.setattr(tcp_sockets.socket, "getaddrinfo", look_up)
        second = Party("c", peers=[f"pods.example:{port}", stays.driver.address], tuning=Tuning(redial_ms=50))
        async with running(second.driver):
            await aeventually(lambda: second.links() == 2)
            await trio.sleep(0.2)  # the names were asked, and would be again in a minute
            other = Party("d", listen=f"127.0.0.2:{port}")
            async with running(other.driver):
                answers[:] = [(socket.AF_INET, 1, 6, "", ("127.0.0.2", 0))]
                goes.set()
                await aeventually(lambda: other.links() >= 1)


# ---- addresses ----------------------------------------------------------------------------------------------------


async def test_listening_at_one_address_that_one_is_advertised():
    party = Party("a")
    async with running(party.driver):
        assert party.replica.profile.advertise == party.driver.address == party.replica.profile.advertise
        assert not party.driver.address.endswith(":0")


async def test_listening_everywhere_the_address_of_a_link_is_advertised_and_never_the_wildcard():
    first = Party("a", listen="0.0.0.0:0", insecure=True)
    async with running(first.driver):
        assert first.driver.address.startswith("0.0.0.0:")
        assert first.replica.profile.advertise == ""
        port = first.driver.address.rpartition(":")[2]
        second = Party("b", listen="*:0", insecure=True, peers=[f"127.0.0.1:{port}"])
        async with running(second.driver):
            await aeventually(lambda: first.links() == second.links() == 1)
            assert first.replica.profile.advertise == f"127.0.0.1:{port}"
            assert second.replica.profile.advertise == "127.0.0.1:" + second.driver.address.rpartition(":")[2]
            assert [peer.address for peer in second.replica.report.peers()] == [first.replica.profile.advertise]
            assert [peer.address for peer in first.replica.report.peers()] == [second.replica.profile.advertise]


async def test_the_first_address_of_a_link_stays_unless_it_was_loopback():
    party = Party("a", listen="0.0.0.0:0", insecure=True)
    async with running(party.driver):
        port = party.driver.address.rpartition(":")[2]
        for host in ("127.0.0.1", "127.0.0.2"):
            stream = await raw(f"{host}:{port}", hello_frame(party))
            await stream.receive_some()  # the answer
            await stream.aclose()
            assert party.replica.profile.advertise == f"127.0.0.1:{port}"
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            try:
                probe.connect(("192.0.2.1", 9))  # sends nothing; says which address would be used
            except OSError:
                return  # a machine without any network has no other address
            outside = probe.getsockname()[0]
        for host in (outside, "127.0.0.1"):
            stream = await raw(f"{host}:{port}", hello_frame(party))
            await stream.receive_some()
            await stream.aclose()
            assert party.replica.profile.advertise == f"{outside}:{port}"


async def test_what_the_user_says_is_advertised_as_it_is():
    party = Party("a", listen="0.0.0.0:0", insecure=True, advertise="web-1.example")
    async with running(party.driver):
        other = Party("b", listen=None, peers=["127.0.0.1:" + party.driver.address.rpartition(":")[2]])
        async with running(other.driver):
            await aeventually(lambda: other.links() == 1)
            assert [peer.address for peer in other.replica.report.peers()] == ["web-1.example:2738"]


async def test_the_second_node_of_a_machine_takes_another_port_and_calls_the_first(monkeypatch):
    monkeypatch.setattr(tcp_sockets, "DEFAULT_PORT", free_port())
    first = Party("a", listen="auto")
    async with running(first.driver):
        assert first.driver.address == f"127.0.0.1:{tcp_sockets.DEFAULT_PORT}"
        second = Party("b", listen="auto", peers=["127.0.0.1:9"])
        async with running(second.driver):
            assert second.driver.address != first.driver.address
            await aeventually(lambda: first.links() == second.links() == 1)


# ---- bad neighbours -----------------------------------------------------------------------------------------------


async def test_a_flood_of_idle_connections_is_bounded_and_members_still_get_in():
    first = Party("a")
    async with running(first.driver):
        flood = [await raw(first.driver.address) for _ in range(500)]
        await trio.testing.wait_all_tasks_blocked(0.05)
        assert len(first.driver._listener._admission.strangers._waiting) <= 128
        second = Party("b", peers=[first.driver.address])
        async with running(second.driver):
            await aeventually(lambda: first.links() == 1)
            first.set("x", 1)
            await aeventually(lambda: second.get("x") == 1)
        for stream in flood:
            await stream.aclose()
        await aeventually(lambda: not first.driver._listener._admission.strangers._waiting)


async def small_window(party):
    """A member with a small window that does not read, so that nothing but the kernel holds what is sent."""
    sock = trio.socket.socket()
    sock.setsockopt(trio.socket.SOL_SOCKET, trio.socket.SO_RCVBUF, 4_096)
    host, port = party.driver.address.split(":")
    await sock.connect((host, int(port)))
    await sock.send(hello_frame(party))
    return sock


async def test_a_reader_that_stalls_costs_the_sender_a_cursor_and_no_memory():
    first = Party("a", tuning=Tuning(silent_ms=60_000, keepalive_ms=20_000))
    async with running(first.driver):
        sock = await small_window(first)
        await aeventually(lambda: first.links() == 1)
        made = []
        for round_ in range(40):
            for number in range(200):
                first.set(f"key{number}", f"{round_}" * 2_000)
            await trio.sleep(0.01)
            made.append(first.stats()["frames_sent"])
        wire = next(iter(first.driver.mover.connections.values()))
        # 16 MB were written; what was made of it stopped growing when the kernel was full.
        assert made[-1] == made[-10]
        assert sum(map(len, wire.made)) == 0
        assert made[-1] * first.replica.tuning.frame_bytes < 6_000_000
        sock.close()


async def test_a_reader_that_comes_back_gets_the_present_once():
    first = Party("a", tuning=Tuning(silent_ms=60_000, keepalive_ms=20_000))
    async with running(first.driver):
        stream = trio.SocketStream(await small_window(first))
        await aeventually(lambda: first.links() == 1)
        for round_ in range(500):
            for number in range(20):
                first.set(f"key{number}", f"{round_:03}" * 400)
            await trio.lowlevel.checkpoint()
        got = b""
        with trio.move_on_after(60) as reading:
            while part := await stream.receive_some(65_536):
                got += part
                if got[-100_000:].count(b"499" * 400) >= 20:  # a second copy would follow at once
                    reading.deadline = min(reading.deadline, trio.current_time() + 0.3)
        await stream.aclose()
        assert got.count(b"499" * 400) == 20
        assert len(got) < 3_000_000  # 12 MB were written


async def test_full_descriptors_are_one_warning_and_pass(caplog, monkeypatch):
    caplog.set_level(logging.DEBUG, "crdtcache")
    first = Party("a")
    async with running(first.driver):
        real = trio.SocketListener.accept
        failures = [OSError(24, "Too many open files")] * 3

        async def accept(self):
            if failures:
                await trio.lowlevel.checkpoint()
                raise failures.pop()
            return await real(self)

        monkeypatch.setattr(trio.SocketListener, "accept", accept)
        (await raw(first.driver.address)).socket.close()
        second = Party("b", listen=None, peers=[first.driver.address])
        async with running(second.driver):
            await aeventually(lambda: first.links() == 1)
        assert len([line for line in lines(caplog, logging.WARNING) if "Too many open files" in line]) == 1


# ---- the end ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("secret", [None, b"x" * 32], ids=["plain", "encrypted"])
async def test_a_stop_waits_no_longer_than_its_peers_need(secret):
    long_timeouts = Tuning(silent_ms=60_000, keepalive_ms=20_000)  # so no link ends because it is silent
    first = Party("a", secret=secret, tuning=long_timeouts)
    async with running(first.driver):
        second = Party("b", peers=[first.driver.address], secret=secret, tuning=long_timeouts)
        async with running(second.driver):
            await aeventually(lambda: first.links() == second.links() == 1)
            began = trio.current_time()
            await second.driver.stop(40)
            assert trio.current_time() - began < 20


async def test_a_stop_does_not_wait_for_a_peer_that_does_not_read():
    first = Party("a", tuning=Tuning(silent_ms=60_000, keepalive_ms=20_000))
    async with running(first.driver):
        stream = await raw(first.driver.address, hello_frame(first))
        await aeventually(lambda: first.links() == 1)
        for number in range(2_000):
            first.set(f"key{number}", "x" * 4_000)
        await trio.sleep(0.2)
        began = trio.current_time()
        await first.driver.stop(0.3)
    assert trio.current_time() - began < 20
    await stream.aclose()


async def test_nothing_is_left_open():
    gc.collect()
    first = Party("a", listen=f"127.0.0.1:{free_port()}")
    async with running(first.driver):
        stranger = await raw(first.driver.address)
        second = Party("b", peers=[first.driver.address])
        async with running(second.driver):
            await aeventually(lambda: first.links() == 1)
    await drained(stranger)
    await stranger.aclose()
    gc.collect()  # an unclosed socket is a ResourceWarning, and those are errors here
    with pytest.raises(OSError, match="failed"):
        await raw(first.driver.address)
