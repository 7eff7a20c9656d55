"""Two regions that are 160 ms apart, through a relay on loopback: the bytes that cross, and the time that a page takes.

The relay delays bytes and counts them. It acknowledges them at once, so TCP's slow start and loss are not measured.
"""

from __future__ import annotations

import asyncio
import json
import random
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from statistics import median

from crdtcache import Node
from tests.bench.measure import OURS, Figure, Results, started, take_turns
from tests.bench.servers import redis_server
from tests.bench.stores import SECRET, wait
from tests.ports import free_port

ONE_WAY_S = 0.08
PODS = 3  # of a new region

_rng = random.Random(1)
_WORDS = ["".join(_rng.choices("abcdefghilmnoprstu", k=_rng.randint(3, 8))) for _ in range(2_000)]
_ZIPF = [1 / rank for rank in range(1, len(_WORDS) + 1)]


def product() -> dict[str, object]:
    """A row of a shop's catalogue."""
    name, about = (" ".join(_rng.choices(_WORDS, _ZIPF, k=count)) for count in (3, 25))
    image = f"https://static.shop.test/images/{_rng.randbytes(6).hex()}.jpg"
    return {
        "sku": _rng.randbytes(8).hex(),
        "name": name,
        "about": about,
        "cents": _rng.randrange(10**5),
        "image": image,
    }


def page(size: int) -> str:
    """HTML of about `size` bytes."""
    row = '<tr class="product"><td><img src="{image}" alt="{name}"></td><td><a href="/items/{sku}">{name}</a>'
    row += '<p class="about">{about}</p></td><td class="price">{cents}</td></tr>\n'
    return "".join(row.format(**product()) for _ in range(size // 380))


VALUES: dict[str, tuple[int, Callable[[], str | bytes]]] = {
    "random bytes": (200, partial(_rng.randbytes, 3_000)),
    "JSON": (200, lambda: json.dumps([product() for _ in range(_rng.randint(4, 14))])),
    "pages": (8, lambda: page(_rng.randint(30_000, 200_000))),
}


class Ocean:
    """A port that leads to `port`, with a delay. `sent`: the bytes that have come back from there."""

    def __init__(self, port: int) -> None:
        self.sent = 0
        self._port, self._loop = port, asyncio.new_event_loop()
        self._server = self._loop.run_until_complete(asyncio.start_server(self._serve, "127.0.0.1", 0))
        self.port: int = self._server.sockets[0].getsockname()[1]
        threading.Thread(target=self._loop.run_forever, daemon=True).start()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError):
            far_reader, far_writer = await asyncio.open_connection("127.0.0.1", self._port)
            await asyncio.gather(self._carry(reader, far_writer, 0), self._carry(far_reader, writer, 1))

    async def _carry(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, weight: int) -> None:
        with closing(writer):
            while data := await reader.read(1 << 20):
                self.sent += weight * len(data)
                self._loop.call_later(ONE_WAY_S, lambda data=data: writer.is_closing() or writer.write(data))

    def close(self) -> None:
        self._loop.call_soon_threadsafe(self._server.close)


class Pair:
    """A store with a writer in one region. `join` starts a reader in the other, and returns its test for a key."""

    def __init__(
        self,
        ocean: Ocean,
        put: Callable[[str, str | bytes], object],
        touch: Callable[[str], object],
        join: Callable[[], Callable[[str], object]],
    ) -> None:
        self.ocean, self.put, self.touch, self.join = ocean, put, touch, join

    def visible(self, has: Callable[[str], object], key: str, value: str | bytes) -> float:
        """The ms from a write until the reader has it."""
        began = time.perf_counter()
        self.put(key, value)
        wait(partial(has, key))
        return (time.perf_counter() - began) * 1_000


@contextmanager
def ours() -> Iterator[Pair]:
    port = free_port()
    with ExitStack() as stack:
        ocean = stack.enter_context(closing(Ocean(port)))
        seed, node = f"127.0.0.1:{ocean.port}", partial(Node, secret=SECRET, control=False)
        writer = stack.enter_context(node(region="eu", listen=f"127.0.0.1:{port}", advertise=seed))

        def join() -> Callable[[str], object]:
            return stack.enter_context(
                closing(node(region="ap", listen="127.0.0.1:0", peers=[seed]).start())
            ).__contains__

        yield Pair(ocean, writer.set, partial(writer.touch, ttl=1_800), join)


@contextmanager
def redis() -> Iterator[Pair]:
    with ExitStack() as stack:
        primary = stack.enter_context(redis_server())
        ocean = stack.enter_context(closing(Ocean(primary.connection_pool.connection_kwargs["port"])))

        def join() -> Callable[[str], object]:
            return stack.enter_context(redis_server("--replicaof", "127.0.0.1", str(ocean.port))).exists

        yield Pair(ocean, primary.set, partial(primary.expire, time=1_800), join)


def traffic(start: Callable[[], object]) -> Results:
    """Bytes that cross for each byte of value."""
    found = {}
    with start() as pair:
        has = pair.join()
        pair.visible(has, "first", "")
        for name, (count, make) in VALUES.items():
            values, before = {f"{name}:{number}": make() for number in range(count)}, pair.ocean.sent
            for key, value in values.items():
                pair.put(key, value)
                time.sleep(1 / count)
            wait(lambda values=values: all(map(has, values)))
            found[f"bytes per byte of {name}"] = (pair.ocean.sent - before) / sum(map(len, values.values()))
        before = pair.ocean.sent
        for number in range(100):
            pair.touch(f"random bytes:{number}")
            time.sleep(0.01)
        pair.visible(has, "last", "")
        found["bytes per byte of a touched value"] = (pair.ocean.sent - before) / (100 * 3_000)
    with start() as pair:
        keys = [f"row:{number}" for number in range(1_000)]
        for key in keys:
            pair.put(key, _rng.randbytes(3_000))
        for has in [pair.join() for _ in range(PODS)]:
            wait(lambda has=has: has(keys[-1]) and all(map(has, keys)))
        time.sleep(3)  # for the first comparisons
        found[f"copies for a new region of {PODS}"] = pair.ocean.sent / (len(keys) * 3_000)
    return found


def pages(pair: Pair, has: Callable[[str], object], count: int) -> Results:
    """The median time of some pages of 30 to 200 kB."""
    sizes = random.Random(2).choices(range(30_000, 200_000), k=count)
    return {"a page until visible, p50": median(pair.visible(has, str(time.time_ns()), page(size)) for size in sizes)}


def measure(quick: bool) -> Iterator[Figure]:
    """Bytes need one run. Pages take turns."""
    starts = {OURS: ours, "redis": redis}
    yield from take_turns({name: partial(traffic, start) for name, start in starts.items()}, 1, "")
    with started(starts) as (pairs, errors):
        turns = {name: partial(pages, pair, pair.join(), 7 if quick else 15) for name, pair in pairs.items()}
        yield from take_turns(turns, 2 if quick else 5, "ms", errors)
