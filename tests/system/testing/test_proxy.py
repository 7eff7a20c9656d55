"""The relay with raw sockets: it delays each way, keeps the order, passes the greeting on, and cuts for real."""

import pytest
import trio

from crdtcache.network.framing import joined
from crdtcache.network.security.hello import pack
from crdtcache.testing.proxy import Relay, named_in
from tests.unit.network.test_handshake import HELLO
from tests.unit.network.test_handshake import PLAIN as OPENING
from tests.waiting import LIMIT_S

DELAYS = {("eu", "ap"): 0.08, ("ap", "eu"): 0.05}
SERVICES = {"eu-1": "eu", "eu-2": "eu", "ap-1": "ap"}


def greeting(region: str) -> bytes:
    return OPENING + joined([pack(HELLO._replace(region=region))])


def around_ap(source, target):
    return (source == "ap") != (target == "ap")


class Echo:
    """A service behind the relay that returns what it gets, and keeps it."""

    def __init__(self) -> None:
        self.taken = bytearray()

    async def serve(self, stream: trio.SocketStream) -> None:
        try:
            async for chunk in stream:
                self.taken += chunk
                await stream.send_all(chunk)
            await stream.send_eof()
        except trio.BrokenResourceError:
            pass


@pytest.fixture
async def world(nursery):
    targets = {}
    relay = Relay(SERVICES, field="region", target=targets.get, delay=lambda a, b: DELAYS.get((a, b), 0.0))
    ports = await relay.listen(nursery)
    echoes = {}
    for name in SERVICES:
        listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
        targets[name] = ("127.0.0.1", listeners[0].socket.getsockname()[1])
        echoes[name] = Echo()
        nursery.start_soon(trio.serve_listeners, echoes[name].serve, listeners)
    yield relay, ports, echoes, targets
    for stream in _dialled:
        stream.socket.close()
    _dialled.clear()


_dialled = []


async def connect(port):
    stream = await trio.open_tcp_stream("127.0.0.1", port)
    _dialled.append(stream)
    return stream


async def dial(ports, name, region):
    stream = await connect(ports[name])
    await stream.send_all(greeting(region))
    return stream


async def take(stream, size):
    taken = b""
    while len(taken) < size:
        chunk = await stream.receive_some(size - len(taken))
        assert chunk, f"ended after {taken!r}"
        taken += chunk
    return taken


async def refused(stream):
    """Whether the other end resets the connection, without a byte having come."""
    with trio.fail_after(LIMIT_S):
        try:
            return await stream.receive_some(1) == b"reset expected"
        except trio.BrokenResourceError:
            return True


async def test_the_first_bytes_arrive_unchanged_after_a_tcp_handshake_across_the_delay(world):
    _, ports, echoes, _ = world
    began = trio.current_time()
    stream = await dial(ports, "ap-1", "eu")
    with trio.fail_after(30):
        assert await take(stream, len(greeting("eu"))) == greeting("eu")
    assert bytes(echoes["ap-1"].taken) == greeting("eu")
    # Three packets of the handshake (80 + 50 + 80), and the echo back (50).
    assert trio.current_time() - began >= 0.26


async def test_bytes_are_delayed_each_way_in_order_and_not_throttled(world):
    _, ports, _, _ = world
    stream = await dial(ports, "ap-1", "eu")
    await take(stream, len(greeting("eu")))
    sent = b"".join(n.to_bytes(4, "big") for n in range(100_000))
    began = trio.current_time()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(stream.send_all, sent)
        with trio.fail_after(30):
            assert await take(stream, 4) == sent[:4]
            first = trio.current_time() - began
            assert await take(stream, len(sent) - 4) == sent[4:]
    assert first >= 0.13
    assert trio.current_time() - began < first + 2.0  # 400 kB in flight at once


async def test_within_a_region_nothing_waits(world):
    _, ports, _, _ = world
    with trio.fail_after(30):  # a busy machine delays some attempts, a delay in the relay would delay all
        while True:
            began = trio.current_time()
            stream = await dial(ports, "eu-2", "eu")
            await take(stream, len(greeting("eu")))
            if trio.current_time() - began < 0.05:
                break
            await trio.sleep(0.2)


async def test_an_orderly_end_is_passed_on_both_ways(world):
    _, ports, _, _ = world
    stream = await dial(ports, "eu-2", "eu")
    await stream.send_eof()
    with trio.fail_after(LIMIT_S):
        assert await take(stream, len(greeting("eu"))) == greeting("eu")
        assert await stream.receive_some(1) == b""


async def test_a_cut_resets_what_is_open_drops_what_is_in_flight_and_refuses_new_ones(world, monkeypatch):
    relay, ports, echoes, _ = world
    crossing = await dial(ports, "ap-1", "eu")
    inside = await dial(ports, "eu-2", "eu")
    await take(crossing, len(greeting("eu")))
    await take(inside, len(greeting("eu")))
    taken = trio.Event()
    with monkeypatch.context() as patch:
        patch.setattr(relay, "delay", lambda *_: taken.set() or 60.0)
        await crossing.send_all(b"never seen")
        await taken.wait()
    assert relay.cut(around_ap) == 1
    assert await refused(crossing)
    assert await refused(await dial(ports, "ap-1", "eu"))
    assert await refused(await dial(ports, "eu-1", "ap"))
    assert b"never seen" not in echoes["ap-1"].taken
    await inside.send_all(b"still here")
    assert await take(inside, 10) == b"still here"
    relay.heal()
    again = await dial(ports, "ap-1", "eu")
    with trio.fail_after(LIMIT_S):
        assert await take(again, len(greeting("eu"))) == greeting("eu")


async def test_a_connection_half_way_through_its_handshake_is_cut_too(world):
    relay, ports, echoes, _ = world
    stream = await dial(ports, "ap-1", "eu")
    await trio.sleep(0.05)
    relay.cut(around_ap)
    assert await refused(stream)
    assert not echoes["ap-1"].taken


async def test_a_service_that_is_gone_refuses(world):
    _, ports, _, targets = world
    del targets["eu-1"]
    assert await refused(await dial(ports, "eu-1", "eu"))


@pytest.mark.parametrize(
    "bytes_sent",
    [
        OPENING + b"\xff\xff\xff\xff",
        OPENING + b"\x00\x00\x00\x02\xc1\xc1",
        greeting("mars"),
        b"GET / HTTP/1.0\r\n\r\n",
    ],
    ids=["too long", "no greeting", "unknown region", "http"],
)
async def test_a_node_that_sends_no_handshake_is_reset(world, bytes_sent):
    _, ports, echoes, _ = world
    stream = await connect(ports["eu-1"])
    await stream.send_all(bytes_sent)
    assert await refused(stream)
    assert not echoes["eu-1"].taken


def test_a_handshake_names_the_region_of_its_caller():
    assert named_in(greeting("eu"), "region") == "eu"
    assert named_in(greeting("eu"), "origin") is None
    assert named_in(greeting("eu")[:-1], "region") is None
    assert named_in(b"", "region") is None
