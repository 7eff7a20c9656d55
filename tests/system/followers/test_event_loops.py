"""No awaited call waits for its replica in the thread of the event loop, whether that replica answers or is paused."""

from __future__ import annotations

import asyncio
import inspect
import signal
import traceback

import pytest
import trio

from crdtcache import Node
from crdtcache.followers.connection import Connection
from crdtcache.process.event_loops import event_loop
from tests.extras import needed
from tests.system.followers.support import Worker, address_of, following, led

pytestmark = [pytest.mark.skipif(not hasattr(signal, "SIGSTOP"), reason="no SIGSTOP here"), pytest.mark.slow]


async def row(key):
    return 1


async def rows(keys):
    return dict.fromkeys(keys, 1)


def node_calls(node):
    """Each async call, as a function of a key. The first word of a name is that of the method."""
    return {
        "afetch": lambda key: node.afetch(key, timeout=1),
        "aset condition": lambda key: node.aset(key, 1, if_absent=True),
        "aset tags": lambda key: node.aset(key, 1, tags=[key]),
        "aset pin": lambda key: node.aset(key, 1, 60, pin=True),
        "aadd": lambda key: node.aadd(key, 1, confirm="region"),
        "aadd counter": lambda key: node.aadd(key, 1, counter=True),
        "adelete": node.adelete,
        "aincr": lambda key: node.aincr(f"count {key}"),
        "atouch": lambda key: node.atouch(key, 60),
        "ainvalidate_tags": node.ainvalidate_tags,
        "aget_or_set": lambda key: node.aget_or_set(key, 1, tags=[key]),
        "ahandled": lambda _: node.ahandled(),
        "aready": lambda _: node.aready(0.1),
        "arepair": lambda _: node.arepair(timeout=0.1),
        "areplicated": lambda _: node.areplicated(timeout=0.1),
        "aseen": lambda _: node.aseen(Node(listen=None).set("other", 1), 0.1),
        "aclear": lambda key: node.namespace(key).aclear(),
        "cached": node.cached(key="{key}", tags=["{key}"], ttl=60, refresh_ahead=0.5)(row),
        "cached_many": lambda key: node.cached_many(key="{}", tags=["{}"])(rows)([key]),
        "writes": node.writes("{key}", tags=["{key}"])(row),
        "invalidates": node.invalidates("{key}", tags=["{key}"])(row),
    }


def adapter_calls(node):
    from crdtcache.contrib.first_use import FirstUse

    django = needed("crdtcache.contrib.django").CrdtCache("", {"OPTIONS": {"OUTAGE_TIMEOUT": 1}})
    limits = needed("crdtcache.contrib.limits").AsyncCrdtStorage(node=node, outage_timeout=1)
    django._first_use = FirstUse(node, 0)

    async def aincr(key):
        with pytest.raises(ValueError, match="not found"):
            await django.aincr(f"count-{key}")

    calls = [django.aget, django.ahas_key, django.atouch, django.adelete, aincr]
    calls += [lambda key, call=call: call(key, 5) for call in (django.aset, django.aadd, django.aget_or_set)]
    calls += [lambda key, call=call: call([key]) for call in (django.aget_many, django.adelete_many)]
    calls += [lambda key: django.aset_many({key: 1}, 0), lambda key: django.aadd(key, 1, 0)]
    calls += [limits.get, limits.get_expiry, limits.clear, lambda _: limits.reset(), lambda _: limits.check()]
    windowed = (limits.incr, limits.get_sliding_window, limits.clear_sliding_window)
    calls += [lambda key, call=call: call(key, 10**8) for call in windowed]
    return dict(enumerate([*calls, lambda key: limits.acquire_sliding_window_entry(key, 5, 10**8)]))


@pytest.fixture
def blocked(monkeypatch):
    """The stack of each wait for the upstream in an event loop that may take more than a millisecond."""
    stacks, wait = [], Connection.wait

    def checked(connection, call, seconds=None, **options):
        if event_loop() and (seconds is None or seconds > 0.001):
            stacks.append(" ".join(frame.name for frame in traceback.extract_stack()[-12:]))
        return wait(connection, call, seconds, **options)

    monkeypatch.setattr(Connection, "wait", checked)
    return stacks


def test_every_async_call_of_a_node_is_tried():
    methods = {name for name, _ in inspect.getmembers(Node, inspect.iscoroutinefunction) if name[0] != "_"}
    assert methods - {name.split()[0] for name in node_calls(Node(listen=None))} == {"aclose"}


@pytest.mark.parametrize("calls_of", [node_calls, adapter_calls])
def test_no_awaited_call_blocks(host, blocked, calls_of, monkeypatch):
    async def in_turn():
        for number, call in enumerate(calls):
            await call(f"tagged-{number}")
            await call(f"missing-{number}")

    async def at_once():  # each begins before the replica counts as stalled
        async with trio.open_nursery() as nursery:
            for number, call in enumerate(calls):
                nursery.start_soon(call, f"unknown-{number}")
        await node.aclose(0.1)

    with Worker(host, one_copy_per_host=False) as replica, following(replica.address) as node:
        calls = calls_of(node).values()
        replica("[cache.set(f'{at}tagged-{n}', 1, tags=[f'tag-{n}']) for n in range(30) for at in ('', ':1:')]")
        asyncio.run(in_turn())
        monkeypatch.setattr("crdtcache.followers.connection._LIST_NS", 10**9)  # or `reset` waits 30 s in its thread
        monkeypatch.setattr("crdtcache.runtime.lookups._TAGS_S", 2)
        replica.freeze()
        trio.run(at_once)
    assert not blocked, "\n".join(blocked)


@pytest.mark.usefixtures("patient")
@pytest.mark.parametrize("run", [trio.run, lambda main: asyncio.run(main())], ids=["trio", "asyncio"])
def test_invalidates_lists_the_variants_of_a_result_outside_the_loop(blocked, run):
    async def save(key):
        if key == "failing":
            raise KeyError(key)

    async def main():
        await node.invalidates(page)(save)("saved")
        with pytest.raises(KeyError):
            await node.invalidates(page)(save)("failing")

    with led() as (replica, node):
        page = node.cached(key="page:{key}:{language}")(lambda key, language="en": 1)
        replica.update({page.key(key, "de"): 1 for key in ("saved", "failing", "other")})
        run(main)
        assert node.wait_replicated(timeout=30).ok
        assert list(replica) == ["page:other:de"]
    assert not blocked, "\n".join(blocked)


@pytest.mark.usefixtures("patient")
def test_a_load_awaits_the_tags_of_a_value_from_the_disk(tmp_path, monkeypatch):
    """It watches `ask`, because `blocked` does not see a lookup that is answered within a millisecond."""
    asked, ask = [], Connection.ask

    def checked(connection, key, **options):
        if key not in connection.follower.table.entries:
            asked.append(key)
        return ask(connection, key, **options)

    with Node(listen="127.0.0.1:0", path=tmp_path, maxsize=10) as replica, following(address_of(replica)) as node:
        replica.set("key", "stored", tags=["tag"])
        replica.update({number: number for number in range(50)})
        assert replica.peek("key") is None
        monkeypatch.setattr(Connection, "ask", checked)
        assert asyncio.run(node.aget_or_set("key", "loaded")) == "stored"
    assert asked == []
