"""An open port: what strangers, floods and a listener on the path can do to a node that has a secret."""

import logging
from contextlib import suppress
from functools import partial

import pytest
import trio

from crdtcache.core.events import Dial, PeerUp
from crdtcache.core.wire.frames import frame
from crdtcache.network.connecting.admission import Strangers
from crdtcache.network.framing import joined
from tests.conditions import texts
from tests.system.network.support import Party, drained, raw, running
from tests.waiting import aeventually

SECRET = {"secret": b"s3cret"}
GONE = (trio.BrokenResourceError, trio.ClosedResourceError)


class Relay:
    """A listener at the address of a former member that passes everything on to a real one."""

    def __init__(self, target, delay_s=0.0, inject_after=0):
        self.target, self.delay_s, self.inject_after = target, delay_s, inject_after
        self.carried, self.injected = 0, False

    async def __call__(self, near):
        with suppress(*GONE):
            opening = await near.receive_some()  # it rides with the ACK, so that it comes with the connection
            await trio.sleep(self.delay_s * 3)
            async with near, await raw(self.target, opening) as far, trio.open_nursery() as both:
                both.start_soon(self.copy, near, far, both)
                both.start_soon(self.copy, far, near, both)

    async def copy(self, source, sink, both):
        send, receive = trio.open_memory_channel(1_000)
        both.start_soon(self.late, receive, sink)
        with suppress(*GONE):
            while data := await source.receive_some():
                await send.send((trio.current_time() + self.delay_s, data))
                self.carried += len(data)
                if self.inject_after and self.carried > self.inject_after and not self.injected:
                    self.injected = True
                    await send.send((trio.current_time(), joined([frame(0, [])])))
        both.cancel_scope.cancel()

    async def late(self, receive, sink):
        with suppress(*GONE):
            async for due, data in receive:
                await trio.sleep_until(due)
                await sink.send_all(data)


async def serve(nursery, relay):
    listeners = await nursery.start(partial(trio.serve_tcp, relay, 0, host="127.0.0.1"))
    return f"127.0.0.1:{listeners[0].socket.getsockname()[1]}"


async def test_bytes_that_a_relay_adds_end_the_link_and_change_nothing():
    first = Party("a", **SECRET)
    async with running(first.driver), trio.open_nursery() as nursery:
        relay = Relay(first.driver.address, inject_after=3_000)
        second = Party("b", peers=[await serve(nursery, relay)], listen=None, **SECRET)
        async with running(second.driver):
            for number in range(100):
                second.set(number, "x" * 100)
            await aeventually(lambda: relay.injected)
            await aeventually(lambda: first.get(99) == "x" * 100)  # over the next link
            assert first.stats()["frames_bad"] == second.stats()["frames_bad"] == 0
        nursery.cancel_scope.cancel()


async def test_thousands_of_refusals_are_one_warning_without_a_strangers_words(caplog):
    caplog.set_level(logging.INFO, "crdtcache")
    first = Party("a", **SECRET)
    async with running(first.driver):
        for number in range(20):
            stream = await raw(first.driver.address, b"crdtcaches" + b"evil" * 4 + b"evil text %d" % number)
            await stream.send_eof()
            await drained(stream)
            await stream.aclose()
        [text] = texts(first.driver.conditions)
        assert text.startswith("refused 20 connections so far, the last one from 127.0.0.1: wrong secret")
    assert len([r for r in caplog.records if "refused" in r.getMessage()]) == 1
    assert "evil" not in caplog.text


async def test_silent_connections_do_not_keep_out_a_member_far_away():
    """Each round trip of the member takes 320 ms, and each silent connection stays open."""
    first = Party("a", **SECRET)
    async with running(first.driver), trio.open_nursery() as nursery:
        streams = []

        async def flood():
            try:
                while True:
                    streams.append(await raw(first.driver.address))
                    if len(streams) > 300:
                        await streams.pop(0).aclose()
            finally:
                for stream in streams:
                    stream.socket.close()

        nursery.start_soon(flood)
        try:
            await aeventually(lambda: len(streams) >= 200)
            second = Party("b", peers=[await serve(nursery, Relay(first.driver.address, 0.16))], listen=None, **SECRET)
            async with running(second.driver):
                await aeventually(lambda: second.links() == 1)
                await aeventually(lambda: PeerUp in map(type, second.events))
                # Later dials are no retries. The relay looks like a load balancer, so it is asked for other nodes.
                kinds = list(map(type, second.events))
                assert kinds[: kinds.index(PeerUp)].count(Dial) == 1, "its first call got through"
        finally:
            nursery.cancel_scope.cancel()


async def test_callers_that_try_again_at_once_are_kept_waiting():
    first = Party("a", **SECRET)
    tries = 0

    async def hammer():
        nonlocal tries
        while True:
            async with await raw(first.driver.address, b"GET / HTTP/1.1\r\n\r\n") as stream:
                await drained(stream)
            tries += 1

    async with running(first.driver):
        with trio.move_on_after(1.5):
            async with trio.open_nursery() as nursery:
                for _ in range(10):
                    nursery.start_soon(hammer)
    assert tries < 100


async def test_the_greediest_address_makes_way_first_and_of_one_address_a_silent_connection():
    strangers = Strangers()
    member = strangers.enter("10.0.0.1")  # has had no time to speak
    greedy = [strangers.enter("10.0.0.2") for _ in range(127)]
    for each in greedy[:-1]:
        each.spoke = True
    strangers.enter("10.0.0.2").spoke = True
    assert greedy[-1].scope.cancel_called
    strangers.enter("10.0.0.2").spoke = True
    assert greedy[0].scope.cancel_called
    assert not greedy[1].scope.cancel_called
    assert not member.scope.cancel_called
    assert len(strangers._waiting) == 128


async def test_a_connection_whose_handshake_has_failed_makes_way_before_a_member_of_the_same_address():
    strangers = Strangers()
    member = strangers.enter("10.0.0.1")
    member.spoke = True
    held = [strangers.enter("10.0.0.1") for _ in range(127)]
    for each in held:
        each.spoke = each.failed = True
    strangers.enter("10.0.0.1")
    assert held[0].scope.cancel_called
    assert not member.scope.cancel_called


@pytest.mark.parametrize("known", [True, False])
async def test_an_address_that_a_member_came_from_has_a_larger_share(known):
    strangers = Strangers()
    if known:
        strangers.admitted("10.0.0.1")
    workers = [strangers.enter("10.0.0.1") for _ in range(100)]
    others = [strangers.enter("10.0.0.2") for _ in range(28)]
    strangers.enter("10.0.0.3")
    assert workers[0].scope.cancel_called is not known
    assert others[0].scope.cancel_called is known
