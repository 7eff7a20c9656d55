"""Replicated stores, each with a process that writes and another one that reads its own copy, on loopback."""

from __future__ import annotations

import asyncio
import json
import threading
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from typing import Any, NamedTuple

from tests.bench.measure import OURS, Unsupported
from tests.bench.servers import client, nats_server, redis_server
from tests.ports import free_port

TEXT = "x" * 100
DICT = {"id": 7, "name": "Ada", "tags": ["a", "b"]}
TTL_S = 3_600
SECRET = "k3-Vq8_secret_of_the_benchmark"
PATIENCE_S = 300  # a million entries on a busy machine
Get = Callable[[str], Any]


class Writer(NamedTuple):
    """What the writing process does. Many writes are sent in the way that is fastest for the store."""

    put: Callable[[str, str], object]
    write_texts: Callable[[list[str]], object]
    write_dicts: Callable[[list[str]], object]  # with a ttl
    address: str  # for the reader


class Store(NamedTuple):
    """How to write and how to read, with TLS or without."""

    writer: Callable[[bool], AbstractContextManager[Writer]]
    reader: Callable[[str, bool], AbstractContextManager[Get]]  # begins when it has all that was written before


def wait(condition: Callable[[], object]) -> None:
    """Until it is true."""
    end = time.monotonic() + PATIENCE_S
    while not condition():
        if time.monotonic() > end:
            raise TimeoutError(f"not connected within {PATIENCE_S} s")
        time.sleep(0.001)


@contextmanager
def write_node(tls: bool) -> Iterator[Writer]:
    from crdtcache import Node

    place: dict[str, Any] = {"listen": "127.0.0.1:0", "secret": SECRET if tls else None}
    with Node[str, Any](maxsize=None, max_bytes=None, **place) as node:

        def write_texts(keys: list[str]) -> None:
            for key in keys:
                node.set(key, TEXT)

        def write_dicts(keys: list[str]) -> None:
            for key in keys:
                node.set(key, DICT, ttl=TTL_S)

        yield Writer(node.set, write_texts, write_dicts, node.status()["address"])


@contextmanager
def read_node(address: str, tls: bool) -> Iterator[Get]:
    from crdtcache import Node

    place: dict[str, Any] = {"listen": "127.0.0.1:0", "secret": SECRET if tls else None}
    with Node[str, Any]([address], maxsize=None, max_bytes=None, **place) as node:
        if not node.wait_ready(PATIENCE_S):
            raise TimeoutError(f"not ready within {PATIENCE_S} s")
        yield node.peek


@contextmanager
def write_redis(tls: bool) -> Iterator[Writer]:
    """In pipelines of 1,000."""
    with redis_server(tls=tls) as primary:

        def write(keys: list[str], value: Callable[[], str], **options: Any) -> None:
            for start in range(0, len(keys), 1_000):
                pipeline = primary.pipeline(transaction=False)
                for key in keys[start : start + 1_000]:
                    pipeline.set(key, value(), **options)
                pipeline.execute()

        yield Writer(
            primary.set,
            lambda keys: write(keys, lambda: TEXT),
            lambda keys: write(keys, lambda: json.dumps(DICT), ex=TTL_S),
            str(primary.connection_pool.connection_kwargs["port"]),
        )


@contextmanager
def read_redis(address: str, tls: bool) -> Iterator[Get]:
    """From a replica."""
    with redis_server(tls=tls) as replica:
        if tls:  # it must know the certificate of the primary
            replica.config_set("tls-ca-cert-file", client(int(address), tls=True).config_get()["tls-cert-file"])
        replica.replicaof("127.0.0.1", address)
        wait(lambda: replica.info("replication")["master_link_status"] == "up")
        yield replica.get


@contextmanager
def write_prototype(tls: bool) -> Iterator[Writer]:
    """It has neither dicts nor a ttl."""
    from tests.bench.prototype import Prototype

    if tls:
        raise Unsupported("no TLS")
    port, value = free_port(), TEXT.encode()
    bare = Prototype(port)

    def write(keys: list[str]) -> None:
        for key in keys:
            bare.set(key, value)

    yield Writer(lambda key, text: bare.set(key, text.encode()), write, write, str(port))


@contextmanager
def read_prototype(address: str, _tls: bool) -> Iterator[Get]:
    from tests.bench.prototype import Prototype

    bare = Prototype(0, int(address))
    wait(lambda: bare.links)
    yield lambda key: (bare.get(key) or b"").decode()


@contextmanager
def replicated_dict(own: str, other: str) -> Iterator[Any]:
    """PySyncObj's, with its default settings."""
    from pysyncobj import SyncObj
    from pysyncobj.batteries import ReplDict

    shared = ReplDict()
    member = SyncObj(own, [other], consumers=[shared])
    yield member, shared
    member.destroy()


@contextmanager
def write_pysyncobj(tls: bool) -> Iterator[Writer]:
    """It has no ttl."""
    if tls:
        raise Unsupported("no TLS")
    own, other = (f"127.0.0.1:{free_port()}" for _ in range(2))
    with replicated_dict(own, other) as (_, shared):

        def write(keys: list[str], value: object) -> None:
            for key in keys:
                shared.set(key, value)

        yield Writer(shared.set, lambda keys: write(keys, TEXT), lambda keys: write(keys, DICT), f"{other} {own}")


@contextmanager
def read_pysyncobj(address: str, _tls: bool) -> Iterator[Get]:
    with replicated_dict(*address.split()) as (member, shared):
        wait(member.isReady)
        yield shared.get


class Bucket:
    """A bucket of NATS KV in memory. Its client lives in an event loop, and this one in a thread."""

    def __init__(self, address: str) -> None:
        self._loop = asyncio.new_event_loop()
        threading.Thread(target=self._loop.run_forever, daemon=True).start()
        self.copy: dict[str, str] = {}
        self.run(self._connect(address))

    def run(self, work: Coroutine[Any, Any, Any]) -> Any:
        """What it returns."""
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(PATIENCE_S)

    async def _connect(self, address: str) -> None:
        import logging
        import ssl

        import nats
        from nats.js.api import KeyValueConfig, StorageType

        context = ssl.create_default_context()
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        secure = {"tls": context} if address.startswith("tls") else {}
        logging.getLogger("asyncio").setLevel(logging.ERROR)  # or each TLS connection of the client logs a warning
        self._client = await nats.connect(address, **secure)
        self._stream = self._client.jetstream()
        self._bucket = await self._stream.create_key_value(
            KeyValueConfig(bucket="bench", ttl=TTL_S, storage=StorageType.MEMORY)
        )

    def close(self) -> None:
        """End the connection."""
        self.run(self._client.close())

    def put(self, key: str, value: str) -> None:
        """One write."""
        self.run(self._bucket.put(key, value.encode()))

    async def write(self, keys: list[str], value: Callable[[], str]) -> None:
        """Many writes, which wait for their answers together."""
        for key in keys:
            await self._stream.publish_async(f"$KV.bench.{key}", value().encode())
        await self._stream.publish_async_completed()

    async def follow(self) -> None:
        """Keep a copy of the bucket. Returns when it has all that was there."""
        watcher = await self._bucket.watchall()
        complete = asyncio.Event()

        async def receive() -> None:
            async for entry in watcher:
                if entry is None:
                    complete.set()
                else:
                    self.copy[entry.key] = entry.value.decode()

        self._receiving = asyncio.create_task(receive())
        await complete.wait()


@contextmanager
def write_nats(tls: bool) -> Iterator[Writer]:
    with nats_server(tls=tls) as address, closing(Bucket(address)) as bucket:
        yield Writer(
            bucket.put,
            lambda keys: bucket.run(bucket.write(keys, lambda: TEXT)),
            lambda keys: bucket.run(bucket.write(keys, lambda: json.dumps(DICT))),
            address,
        )


@contextmanager
def read_nats(address: str, _tls: bool) -> Iterator[Get]:
    with closing(Bucket(address)) as bucket:
        bucket.run(bucket.follow())
        yield bucket.copy.get


STORES = {
    OURS: Store(write_node, read_node),
    "redis": Store(write_redis, read_redis),
    "NATS KV": Store(write_nats, read_nats),
    "PySyncObj": Store(write_pysyncobj, read_pysyncobj),
    "prototype": Store(write_prototype, read_prototype),
}
