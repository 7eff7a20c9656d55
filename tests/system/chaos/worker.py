"""One node in a process of its own that does what it is told, one JSON object per line, and reports what it saw.

    fill, set, expiring, delete, count  write
    pace, churn, come_and_go            go on writing
    soak, clients, witness              go on writing, as many programs at once
    get, numbers, state, ledger, seen   look
    report, contents, testify           look at what `soak` has done
    ready, replicated, until            wait

Times are of CLOCK_MONOTONIC, which all processes of a machine share, so a writer's time can be a value and its
reader can tell how long the value took.

Decision: what must be seen at the moment it happens (a write becoming visible, a deleted key coming back) is seen
here, by the handler of an event; the test asks afterwards. Asking over a pipe at the right moment cannot be done.
"""

import hashlib
import json
import logging
import os
import random
import sys
import time
from collections.abc import Iterable
from functools import partial
from pathlib import Path
from typing import Any

import trio

from crdtcache import Node
from crdtcache.cache.events.event import Event
from crdtcache.core.clock import Reading
from crdtcache.core.entry import Version
from crdtcache.demo.processes import commands, run_child, say
from crdtcache.tuning import Tuning
from tests.system.chaos.growth import usage
from tests.system.chaos.network import enter

__all__ = ["SOAK_TTL_S", "main"]

type Order = dict[str, Any]
type Cache = Node[str, Any]
_STEP = 256
SOAK_TTL_S = 3.0
"""The longest time to live that `soak` gives."""
_LOOK_S = 0.005


class _ShiftedClock:
    """The machine's clocks, with a wall clock that is wrong by `ahead_ms`."""

    def __init__(self, ahead_ms: int) -> None:
        self.ahead_ms = ahead_ms

    def reading(self) -> Reading:
        return Reading(time.time_ns() // 1_000_000 + self.ahead_ms, time.monotonic_ns())


class _Trail:
    """What events have shown of each key: nothing older may show after it."""

    def __init__(self, cache: Cache) -> None:
        self.backwards: list[str] = []
        self.took_ns: list[int] = []  # of remote values that are times, until they were visible here
        self.shown: dict[str, int] = {}  # how often each key became visible by a peer's doing
        self._cache = cache
        self._newest: dict[str, tuple[tuple[int, int], bool]] = {}  # version, and whether it was removed then

    def __call__(self, event: Event) -> None:
        now = time.monotonic_ns()
        key, removed = event.key, event.kind != "set"
        assert isinstance(key, str)
        assert event.version is not None
        if not removed and event.remote:
            self.shown[key] = self.shown.get(key, 0) + 1
            value = event.value
            if isinstance(value, int):
                self.took_ns.append(now - value)
            elif isinstance(value, str) and ":" in value:
                self.took_ns.append(now - int(value.partition(":")[0]))
        self.judge(key, event.version, removed=removed)

    def look(self, keys: Iterable[str]) -> None:
        """Compare what a reader sees now with what events have shown until now."""
        for key in keys:
            version = self._cache.version(key)
            if version is not None:
                self.judge(key, version, removed=False)

    def judge(self, key: str, version: tuple[int, int], *, removed: bool) -> None:
        """Note a version that shows now, or was removed now, if a newer one had shown before."""
        now = (tuple(version), removed)
        if now >= self._newest.get(key, now):
            self._newest[key] = now  # type: ignore[assignment]
        elif not removed:
            self.backwards.append(f"{key}: {now} shows after {self._newest[key]}")


class _Worker:
    """A node, its trail, and what it wrote last of each key."""

    def __init__(self, cache: Cache, clock: _ShiftedClock) -> None:
        self._cache = cache
        self._clock = clock
        self._trail = _Trail(cache)
        self._ledger: dict[str, list[Any]] = {}  # key -> [stamp, origin, value or None]
        self._going = True
        self._wrote: list[list[str]] = []  # [key, kind, version], since the last report
        self._saw: list[list[str]] = []  # the same of other nodes
        self._marks: dict[str, int] = {}  # how often each process had counted when another one heard of it
        self._counted = 0

    # ---- write ----------------------------------------------------------------------------------------------------

    async def fill(self, prefix: str, count: int, size: int = 0, step: int = _STEP) -> Order:
        """Write `prefix` + number for `count` numbers as fast as it goes; the network gets a turn after each `step`."""
        filler, began = "x" * size, time.monotonic()
        for number in range(count):
            self._cache[f"{prefix}{number}"] = f"{number}{filler}"
            if number % step == 0:
                await trio.lowlevel.checkpoint()
        return {"seconds": time.monotonic() - began}

    async def expiring(self, prefix: str, count: int, rate: float, seconds: float) -> Order:
        """Write `count` keys of which `rate` a second expire, the first in so many `seconds`."""
        for number in range(count):
            self._cache.set(f"{prefix}{number}", number, ttl=seconds + number / rate)
            if number % _STEP == 0:
                await trio.lowlevel.checkpoint()
        return {}

    async def come_and_go(self, prefix: str, count: int) -> Order:
        """Write and delete `count` keys, never the same twice, at most a few hundred of them at once."""
        began = time.monotonic()
        for start in range(0, count, _STEP):
            keys = [f"{prefix}{number}" for number in range(start, min(start + _STEP, count))]
            for key in keys:
                self._cache[key] = "x"
            await trio.lowlevel.checkpoint()
            self._cache.delete_many(keys)
            await trio.lowlevel.checkpoint()
        return {"seconds": time.monotonic() - began}

    async def set(self, items: dict[str, Any], ttl: float | None = None) -> Order:
        """Write each of `items`."""
        for key, value in items.items():
            self._cache.set(key, value, ttl=ttl)
        return {}

    async def count(self, key: str, times: int) -> Order:
        """Add 1 to a counter, so many times; the network gets a turn after each."""
        for _ in range(times):
            self._cache.incr(key)
            await trio.lowlevel.checkpoint()
        return {}

    async def delete(self, keys: list[str]) -> Order:
        """Delete each of `keys`; how many were visible."""
        return {"visible": self._cache.delete_many(keys)}

    async def pace(self, prefix: str, rate: float, count: int = 0, spread: int = 0, size: int = 0) -> Order:
        """Write the time `rate` times a second, `count` times or until `halt`; over `spread` keys, or each its own."""
        filler, number, began = "x" * size, 0, trio.current_time()
        self._going = True
        while self._going and (not count or number < count):
            await trio.sleep_until(began + number / rate)
            now = time.monotonic_ns()
            self._cache[f"{prefix}{number % spread if spread else number}"] = f"{now}:{filler}" if size else now
            number += 1
        return {"written": number, "seconds": trio.current_time() - began}

    async def halt(self) -> Order:
        """End `pace`."""
        self._going = False
        return {}

    async def churn(self, prefix: str, spread: int, seconds: float, rate: float, seed: str, tag: str) -> Order:
        """Set and delete keys at random; the last of each goes into the ledger."""
        rng, began, number = random.Random(seed), trio.current_time(), 0
        while number < seconds * rate:
            await trio.sleep_until(began + number / rate)
            key = f"{prefix}{rng.randrange(spread)}"
            if rng.random() < 0.4:
                self._cache.delete(key)
                entry = self._cache._assembly.roles.replica.report.trace(key)[0]
                assert entry is not None
                self._ledger[key] = [*entry[:2], None]
            else:
                version = self._cache.set(key, f"{tag}{number}")
                assert version is not None
                self._ledger[key] = [*version, f"{tag}{number}"]
            number += 1
        return {"written": number}

    async def soak(self, seed: str, rate: float, spread: int) -> Order:
        """Do all that an application does, `rate` times a second until `halt`. `report` tells of it."""
        rng, cache, self._going = random.Random(seed), self._cache, True
        cache.on("set", "deleted", call=self._note)
        while self._going:
            await trio.sleep(rng.expovariate(rate))
            key, dice = f"k:{rng.randrange(spread)}", rng.random()
            if dice < 0.1:
                await cache.afetch(key, timeout=1)  # from the disk or another node, if it was evicted here
            elif dice < 0.6:
                self._write(key, f"{seed} {rng.random()}")
            elif dice < 0.75:
                cache.delete(key)
                entry = cache._assembly.roles.replica.report.trace(key)[0]
                assert entry is not None
                self._wrote.append([key, "deleted", str(Version(*entry[:2]))])
            elif dice < 0.85:
                cache.set(f"ttl:{rng.randrange(spread)}", seed, ttl=rng.uniform(0.1, SOAK_TTL_S))
            elif dice < 0.98:
                cache.incr("hits")
                self._counted += 1
                self._write(f"made:{seed}", self._counted)
            else:
                self._write(f"k:large:{rng.randrange(8)}", f"{seed} {rng.random()} " * rng.randrange(2_000, 12_000))
        return {}

    async def clients(self, seed: str, rate: float, spread: int) -> Order:
        """Let a Redis client write `rate` times a second, and look at the dashboard each time, until `halt`."""
        from tests.system.chaos.clients import Clients

        clients = Clients(seed, spread)
        while self._going:
            await trio.sleep(1 / rate)
            added = await trio.to_thread.run_sync(clients.write)
            if added:
                self._counted += added
                self._write(f"made:{seed}", self._counted)
            await trio.to_thread.run_sync(clients.look)
        return {}

    async def witness(self, lifecycle: str, rate: float, folder: str) -> Order:
        """Make calls for the judge, `rate` times a second until `halt`."""
        from tests.system.chaos.witness import Witness

        self._witness = Witness(self._cache, lifecycle, Path(folder))
        while self._going:
            self._witness.step()
            await trio.sleep(1 / rate)
        return {}

    async def testify(self, keys: list[str]) -> Order:
        """Make the final reads for the judge."""
        for key in keys:
            self._witness.read("final", key)
        return {}

    def _write(self, key: str, value: Any) -> None:
        self._wrote.append([key, "set", str(self._cache.set(key, value))])

    def _note(self, event: Event) -> None:
        """Another node has written, and this one has it."""
        key = str(event.key)
        if not event.remote or not key.startswith(("k:", "made:")):
            return
        self._saw.append([key, event.kind, str(event.version)])
        self._trail.judge(key, event.version, removed=event.kind == "deleted")
        if key.startswith("made:") and event.kind == "set":
            self._marks[key] = max(event.value, self._marks.get(key, 0))

    async def shift(self, ahead_ms: int) -> Order:
        """Somebody sets this machine's wall clock: so far ahead of the true time."""
        self._clock.ahead_ms = ahead_ms
        return {}

    # ---- look -----------------------------------------------------------------------------------------------------

    async def get(self, keys: list[str]) -> Order:
        """The values of those of `keys` that are visible."""
        return {"values": self._cache.get_many(keys)}

    async def numbers(self, prefix: str) -> Order:
        """The numbers behind `prefix` among the visible keys."""
        return {"numbers": sorted(int(key[len(prefix) :]) for key in self._cache if key.startswith(prefix))}

    async def versions(self, keys: list[str]) -> Order:
        """[Unix ms, origin] of the visible entry of each of `keys`, None where there is none."""
        versions = [self._cache.version(key) for key in keys]
        return {"versions": [[v[0] >> 16, v[1]] if v is not None else None for v in versions]}

    async def state(self) -> Order:
        """The whole picture."""
        return {
            "at": time.monotonic(),
            "digest": f"{self._cache.digest():016x}",
            "len": len(self._cache),
            "stats": self._cache.stats(),
            "clock": self._cache.status()["clock"],
            "peers": [[peer.name, peer.connected] for peer in self._cache.peers],
            "rss": usage().rss,
            "blocks": sys.getallocatedblocks(),
            "cpu": time.process_time(),
        }

    async def report(self) -> Order:
        """What happened since the last report, and what this process takes of the machine."""
        wrote, self._wrote = self._wrote, []
        saw, self._saw = self._saw, []
        return {
            "wrote": wrote,
            "saw": saw,
            "marks": self._marks,
            "counted": self._counted,
            "backwards": self._trail.backwards,
            "origin": self._cache._assembly.roles.replica.origin,
            "digest": f"{self._cache.digest():016x}",
            # The soak kills replicas on purpose, and that condition stays for ten minutes.
            "conditions": [
                each["text"] for each in self._cache.status()["condition_records"] if each["kind"] != "killed"
            ],
            "up": sum(peer.connected for peer in self._cache.peers),
            **usage()._asdict(),
        }

    async def contents(self) -> Order:
        """[version, hash of the value] of each visible key; evicted values are fetched."""
        found = {}
        for key in self._cache._assembly.reader.known_keys():
            version = self._cache.version(key)
            if version is not None:
                value = repr(await self._cache.afetch(key)).encode()
                found[key] = [str(version), hashlib.md5(value).hexdigest()]
        return {"contents": found, "hits": self._cache.get("hits", 0)}

    async def ledger(self) -> Order:
        """What `churn` wrote last of each key here."""
        return {"ledger": self._ledger}

    async def watch(self) -> Order:
        """Begin to follow every change, by events."""
        self._cache.on("set", "deleted", call=self._trail)
        return {}

    async def guard(self, prefix: str, spread: int, seconds: float) -> Order:
        """Look at every key of a range all the time, as a reader would: does anything removed come back?"""
        keys, rounds = [f"{prefix}{number}" for number in range(spread)], 0
        with trio.move_on_after(seconds):
            while True:
                self._trail.look(keys)
                rounds += 1
                await trio.sleep(_LOOK_S)
        return {"rounds": rounds}

    async def seen(self, prefix: str = "") -> Order:
        """What events have shown: times until visible, numbers behind `prefix`, and what came back."""
        trail = self._trail
        took, trail.took_ns = trail.took_ns, []
        shown = list(trail.shown)  # the thread of the handlers goes on adding to it
        numbers = sorted(int(key[len(prefix) :]) for key in shown if prefix and key.startswith(prefix))
        return {"took_ns": took, "numbers": numbers, "backwards": trail.backwards}

    # ---- wait -----------------------------------------------------------------------------------------------------

    async def ready(self, peers: int, seconds: float) -> Order:
        """Wait for so many peers and all they have."""
        return {"ok": await self._cache.aready(seconds, min_peers=peers), "at": time.monotonic()}

    async def replicated(self, seconds: float) -> Order:
        """Wait until another node has all writes of this one."""
        return {"ok": (await self._cache.areplicated(timeout=seconds)).ok, "at": time.monotonic()}

    async def until(self, seconds: float, count: int = 0, peers: int = -1, dead: int = -1) -> Order:
        """Wait for at least `count` keys, exactly so many connected peers, and at most so many dead entries."""
        end = time.monotonic() + seconds
        while True:
            now = time.monotonic()
            reached = (
                len(self._cache) >= count
                and (peers < 0 or sum(peer.connected for peer in self._cache.peers) == peers)
                and (dead < 0 or self._cache.stats()["dead"] <= dead)
            )
            if reached or now >= end:
                return {"ok": reached, "at": now, "len": len(self._cache)}
            await trio.sleep(_LOOK_S)

    async def obey(self, order: Order) -> None:
        """Do one order and answer it."""
        number, act = order.pop("id"), getattr(self, order.pop("do"))
        say({"id": number, **await act(**order)})


async def _serve(start: Order) -> None:
    settings = dict(start["settings"])
    settings.pop("namespace", None)
    clock = _ShiftedClock(settings.pop("ahead_ms", 0))
    cache: Cache = Node(
        thread=settings.pop("mode") == "thread",
        tuning=Tuning(**settings.pop("tuning", {})),
        clock=clock,
        **settings,
    )
    worker = _Worker(cache, clock)
    async with cache, trio.open_nursery() as nursery:
        say({"id": start["id"], "address": cache.status()["address"]})
        async for order in commands():
            nursery.start_soon(worker.obey, order)
        nursery.cancel_scope.cancel()


def first_order() -> Order | None:
    """Read the first line before any thread or loop exists, so that a namespace can still be entered."""
    line = b""
    while not line.endswith(b"\n"):
        chunk = os.read(0, 1)  # not a byte of what follows
        if not chunk:
            return None
        line += chunk
    return dict(json.loads(line))


def main() -> int:
    """The process; ends when its stdin is closed."""
    logging.basicConfig(level=logging.INFO, stream=sys.stderr, format="%(asctime)s.%(msecs)03d %(message)s")
    start = first_order()
    if start is None:
        return 0
    namespace = start["settings"].get("namespace")
    if namespace:
        enter(namespace)
    return run_child(partial(_serve, start))
