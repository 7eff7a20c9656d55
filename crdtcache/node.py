"""Node: the cache as its users see it. Signatures, promises and examples; the work is in the folders.

The constructor opens nothing and starts nothing. A node that was never started is a cache of this process alone. After
`start()` it is one replica of many, and local calls still never wait for the network. A call that can wait exists
twice: the plain name is for threads, the name with an `a` in front for event loops.

Decision: one class for trio, asyncio and threads. With two classes, each library on top would have to choose one, and
each local call would be an `await` that never waits.

Above 400 lines because the whole public interface is here.
"""

from __future__ import annotations

import logging
import os
import random
import threading
import time
from collections.abc import Awaitable, Callable, Collection, Coroutine, Hashable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from datetime import datetime
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Any, Literal, NoReturn, ParamSpec, Protocol, Self, TypeVar, cast, overload

from crdtcache.cache.events import Handler, Kind, Prefix, Scope
from crdtcache.cache.reading import K, V
from crdtcache.cache.subscriptions import Subscription
from crdtcache.cache.watch import Watch
from crdtcache.cache.writing import FOR_LOADERS, LocalMap
from crdtcache.cluster.readiness import Readiness
from crdtcache.cluster.receipts import Reach, Receipts, Replicated
from crdtcache.cluster.repair import Repairing, RepairReport
from crdtcache.cluster.status import Conflict, Region, conflicts_of, page, portrait, regions_of, sentence, summary
from crdtcache.config.ports import read_token
from crdtcache.config.security import TLS
from crdtcache.config.settings import Peers, Settings, digest_seed
from crdtcache.config.sources import from_env, from_url, in_variables
from crdtcache.config.units import DEFAULT, MISSING, Default, Missing, Seconds, seconds, span_ms
from crdtcache.core.entry import VALUE, Packed, Version
from crdtcache.core.replica import Peer, Replica
from crdtcache.errors import ConfigError, EncodeError
from crdtcache.loading.cached import AsyncCached, Cached, CacheInfo, check_times, make_cached
from crdtcache.loading.names import Names
from crdtcache.loading.namespace import Namespace
from crdtcache.loading.results import Fill, Pace, Rule, Ttl, awaited, plainly, source
from crdtcache.loading.single_flight import Flights
from crdtcache.loading.spans import span
from crdtcache.loading.write_through import Target, invalidating, writing
from crdtcache.network.lifecycle import Life
from crdtcache.process.clocks import CorrectedClock, SystemClock, TimeSource
from crdtcache.process.forks import abandon
from crdtcache.process.loops import aside, in_thread, refuse_loop
from crdtcache.process.reloads import close_former, close_in_supervisor
from crdtcache.process.wait import await_until, wait_until
from crdtcache.process.wake import Waiter
from crdtcache.tuning import Tuning
from crdtcache.values.custom_codec import Codec

__all__ = ["MISSING", "Node"]


P = ParamSpec("P")
T = TypeVar("T")
R = TypeVar("R")
F = TypeVar("F", bound=Callable[..., Any])
D = TypeVar("D")

log = logging.getLogger("crdtcache")

CLOSE_S = 10.0  # for the handover of entries to a peer; nearly always some ms
_RESUME_S = 1.0  # the first call in a forked process waits so long until it listens; nearly always some ms
_REQUEST_S = 0.001  # the longest time between two looks of a wait that delays a request


class Node(LocalMap[K, V]):
    """A cache in this process that shares its entries with all its peers.

    `peers`: one or more addresses to call first, such as "10.0.0.2", "host:2738" or "[2001:db8::1]:2738", or a function
    that returns them. A host name stands for all its addresses. The node's own address may be among them. `cluster`:
    nodes with another cluster name are refused. `region`, `zone`: where this node is. `name`: the node's name in logs
    and in `status()`. A later process of the same name takes its place. By default it says the host, the program and
    the pid, such as "web1-gunicorn-3f2a9c-4711".

    `listen`: "auto" (port 2738 on all addresses, or on loopback if all peers are there), "host:port" (port 0: any free
    one), or None to accept no connections. If another worker of this service has the port, this one takes a free port,
    and inherits the other when that worker ends. `advertise`: the "host:port" at which other nodes reach this one.
    `secret`: text that all nodes share, for encrypted links (`crdtcache secret` prints one). During a change it is a
    list: the node shows the first one and accepts all. `tls`: a `TLS` with certificates of your own instead.
    `start()` requires one of them if the node listens beyond loopback, unless `insecure=True`.

    `path`: a folder in which the node keeps its entries, so that they are there again after a restart. Changes are
    written twice a second, and no call waits for them. Of several processes with the same folder, the first one writes.
    `durability`: "safe" if each call that changes something shall return when that is on disk. `max_disk_bytes`: the
    room for values that are evicted from memory. `fetch`, cached functions and loaders find them there.

    `one_copy_per_host`: True if the processes of this host shall not hold a copy each, such as 48 workers. One of them
    then holds all entries. The others keep the 8 MB that they use most. They hear of every write, and ask the first one
    for other keys, which takes about 0.3 ms. If it ends, another process takes its place.

    `maxsize`: the greatest number of values in memory. `max_bytes`: the greatest size in memory, index included. At the
    first limit the least recently used values are evicted. `policy="sieve"` also keeps what is used often when many
    other keys are used once. `max_value_bytes`: the largest value that this node keeps.
    Sizes are bytes or "256MB". `ttl`: the default time to live, as seconds, "1h30m" or a `timedelta`; None for ever.
    `ttl_jitter`: the share by which a default or a loaded `ttl` is shortened at random. So entries that were written
    together do not expire together. `sweep_interval`: how late an expiry event may be.

    `loader`: a function of a key. `[]` and `get_or_set(key)` call it for a missing key, `await aget_or_set(key)` also
    if it is async. It raises KeyError if there is no value. `stale_ttl`: how long a loaded value is served beyond its
    `ttl`, while one caller loads it again or if that fails. `negative_ttl`: the time to live of a loaded None.

    `codec`: how values other than scalars become bytes (`crdtcache.values.custom_codec`); MessagePack by default.

    `thread`: True to run in a thread also inside trio, False to run in trio only. `switch_interval`: how long a busy
    thread may delay the node's thread; at least 1 ms, 5 ms in plain Python. It holds for all threads of the process
    while the node runs. `control`: False to open no socket for the `crdtcache` command, which only this user may ask.
    `resp`: where Redis clients may connect, such as "127.0.0.1:6379". `http`: where web clients may, such as
    "127.0.0.1:2739" (`crdtcache/README.md`).
    `clock`: an object with a `reading()`, for tests. `tuning`: the numbers of the protocol.

    Raises `ConfigError`, the caller's fault, that names the argument.

    >>> cache = Node(maxsize=1000, ttl="1h")
    >>> cache["user:42"] = {"name": "Ada"}
    >>> cache["user:42"]
    {'name': 'Ada'}
    """

    # With a `__dict__`, a test can replace a method of one node: `mock.patch.object(cache, "get")`.
    __slots__ = (
        "__dict__",
        "_flights",
        "_keyspaces",
        "_life",
        "_names",
        "_pace",
        "_parent",
        "_readiness",
        "_refusal",
        "_settings",
        "_sharing",
        "_usual_fill",
    )

    def __init__(
        self,
        peers: Peers = None,
        *,
        cluster: str = "default",
        region: str = "default",
        zone: str | None = None,
        name: str | None = None,
        listen: str | None = "auto",
        advertise: str | None = None,
        secret: str | bytes | Sequence[str | bytes] | None = None,
        tls: TLS | None = None,
        insecure: bool = False,
        path: str | os.PathLike[str] | None = None,
        durability: Literal["fast", "safe"] = "fast",
        max_disk_bytes: int | str | None = "1GB",
        one_copy_per_host: bool = False,
        maxsize: int | None = 100_000,
        max_bytes: int | str | None = "256MB",
        max_value_bytes: int | str = "64MB",
        policy: str = "lru",
        ttl: Seconds | None = None,
        ttl_jitter: float = 0.0,
        loader: Callable[[K], V | Awaitable[V]] | None = None,
        stale_ttl: Seconds = 0.0,
        negative_ttl: Seconds | None = None,
        sweep_interval: Seconds | None = None,
        codec: Codec | None = None,
        thread: bool | None = None,
        switch_interval: Seconds | None = None,
        control: bool = True,
        resp: str | None = None,
        http: str | None = None,
        clock: TimeSource | None = None,
        tuning: Tuning | None = None,
    ) -> None:
        settings = Settings.of(locals())  # its fields are the names of the signature above
        source = settings.clock or SystemClock()
        reading = source.reading()
        replica = Replica(
            origin=int.from_bytes(os.urandom(8), "big") or 1,
            name=settings.name,
            cluster=settings.cluster,
            generation=reading.wall_ms,
            rng=random.Random(),
            reading=reading,
            region=settings.region,
            zone=settings.zone,
            advertise=settings.advertise,
            seed=digest_seed(settings.cluster, next(iter(settings.secret), None)),
            tuning=settings.tuning,
            maxsize=settings.maxsize,
            max_bytes=settings.max_bytes,
            max_value_bytes=settings.max_value_bytes,
            policy=settings.policy,
            seeded=bool(settings.peers),
            isolated=settings.listen is None and not settings.peers,
        )
        super().__init__(replica, CorrectedClock(source, replica.correction), settings)
        self._settings = settings
        self._flights = Flights()
        self._keyspaces: list[Any] = []  # of the ports for Redis clients and web clients
        self._names = Names()
        self._pace = Pace()
        self._usual_fill = self._make_fill(DEFAULT, DEFAULT, single_flight=True)
        self._life = Life(
            self._make_driver,
            self._attach,
            replica.shared,
            self._renew,
            self._lock,
            Flights.still,
            settings.name,
            settings.thread,
            settings.switch_interval or 0,
        )
        if settings.secret or settings.one_copy_per_host:
            self._life.prepare = self._prepare_workers
        if settings.peers:
            self._life.warn_if_unused(lambda: self.stats()["log_records"] > 0)
        if settings.path is not None:
            from crdtcache.storage.saver import Saver

            saver = Saver(Path(settings.path), replica, self._lock, self._clock, settings.max_disk_bytes, self._changed)
            self._life.disk = saver
            self._overflow = saver.overflow

            def wait() -> None:
                if not self._life.inside:  # all peers would wait for the thread of the network
                    saver.wait()

            if settings.durability == "safe":
                self._saved = wait
        self._sharing = self._share_copy() if settings.one_copy_per_host else None
        close_former(self._life)
        beside = self._sharing.is_ready if self._sharing is not None else lambda: True
        self._readiness = Readiness(replica, self._lock, self._life, has_seeds=bool(settings.peers), beside=beside)
        self._parent = ""  # of a fork, where its parent listens
        self._refusal = ""  # why this node could not go on after a fork

    def _share_copy(self) -> Any:
        """Let one process of this host hold all entries, and the others ask it."""
        from crdtcache.host.sharing import Sharing

        settings = self._settings
        host = f"{settings.cluster}\0{settings.region}\0{settings.zone}"
        name = f"{digest_seed(host, next(iter(settings.secret), None)):016x}"
        disk, replica = self._life.disk, self._replica

        def can_serve() -> bool:
            return self._readiness.can_serve()  # made later than this

        def begin(former: str) -> None:
            self._readiness.refill(former)

        sharing = Sharing(name, lambda: self.name, replica, self._lock, self._clock, disk, can_serve, begin)
        self._life.disk, self._elsewhere, self._keys_elsewhere = sharing, sharing.ask, sharing.keys
        return sharing

    def _make_driver(self) -> Any:
        from crdtcache.cluster.requests import answer, changes
        from crdtcache.network.control import Control
        from crdtcache.network.driver import Driver

        self._readiness.restart()
        settings = self._settings
        self._replica.advertise = settings.advertise  # not where it was before, nor where the parent of a fork is
        return Driver(
            self._replica,
            self._lock,
            self._clock,
            self._start_handlers,
            listen=settings.listen,
            peers=settings.peers,
            credentials=self._credentials(),
            exposed=settings.exposed,
            tuning=settings.tuning,
            parent=self._parent,
            control=Control(partial(answer, self), partial(changes, self), self._replica.origin)
            if settings.control
            else None,
            clients=self._client_ports(),
            tick=self._sample_lookups,
            leave=self._sharing.resign if self._sharing is not None else lambda: True,
            left=self._sharing.silence if self._sharing is not None else lambda: None,
        )

    def _client_ports(self) -> Any:
        from crdtcache.network.client_port import ClientPorts

        settings, ports, sharing = self._settings, ClientPorts(), self._sharing

        def waits() -> bool:  # Redis clients are answered under the lock, so that process must hold all keys
            return sharing is not None and bool(sharing.asks)

        def is_filling() -> bool:  # a new full node of the host reads the disk while its port is open
            return self._readiness.is_filling() or (sharing is not None and not sharing.is_settled())

        if settings.resp is not None:
            from crdtcache.server.redis.listener import RedisPort

            ports["resp"] = RedisPort(settings.resp, self._keyspace(), self._change_now, self.on, waits, is_filling)
        if settings.http is not None:
            app = self._web_app(settings.http.password, local=settings.http.address.loopback)
            try:
                from crdtcache.server.http.listener import WebPort
            except ImportError as error:
                raise _without_server(error) from None
            ports["http"] = WebPort(settings.http, app, waits)
        return ports

    def _keyspace(self) -> Any:
        from crdtcache.server.redis.keyspace import Keyspace

        usual_expiry, largest = partial(self._expiry, DEFAULT, None), self._settings.max_value_bytes
        space = Keyspace(self._replica, self._as_keys, self._open, usual_expiry, largest, self._hot_keys)
        self._keyspaces.append(space)
        return space

    def _web_app(self, token: bytes, *, local: bool) -> Any:
        from crdtcache.cluster.requests import answer

        try:
            from crdtcache.server.http.app import web_app
            from crdtcache.server.http.keys import KeyResource
        except ImportError as error:
            raise _without_server(error) from None
        return web_app(
            partial(answer, self), KeyResource(self._keyspace(), self._change_now, self._recall), token, local=local
        )

    def web_app(self, token: str) -> Any:
        """The web pages of this node as an ASGI app, for `app.mount("/cache", cache.web_app(token))` in a service.

        They are those of the port that `http=` opens. Callers need `token`, as password of any user or as
        `Authorization: Bearer`. Raises `ConfigError` for a token that is easy to guess.

        >>> app = cache.web_app("UYSXvRbEYBgbIbGoXAxWv9tUkHj0lkNU")
        """
        return self._web_app(read_token(token), local=False)

    def _prepare_workers(self) -> None:
        """Do before a fork what forty workers need not do each: import the network, and make the keys of the secret."""
        import crdtcache.network.thread  # noqa: F401

        if self._settings.secret:
            self._credentials()()

    def _credentials(self) -> Any:
        settings = self._settings
        if not settings.secret and settings.tls is None:
            return None
        from crdtcache.network import certificates  # takes 65 ms, for `cryptography`

        if settings.tls is not None:
            return certificates.FromFiles(settings.tls)
        return partial(certificates.from_secrets, settings.secret, settings.cluster)

    @classmethod
    def from_env(cls, prefix: str = "CRDTCACHE_", **overrides: Any) -> Self:
        """A node with arguments from environment variables: CRDTCACHE_PEERS, CRDTCACHE_SECRET and so on.

        Times and sizes are text ("90", "90s", "256MB"), peers are separated by commas, "none" is None. `overrides`
        replace variables. Raises `ConfigError` that names the variable, also for a name that is no argument.

        >>> import os
        >>> os.environ["SHOP_CACHE_REGION"] = "eu"
        >>> Node.from_env("SHOP_CACHE_").region
        'eu'
        """
        found = from_env(prefix, os.environ)
        try:
            return cls(**{**found, **overrides})
        except ConfigError as error:
            raise in_variables(error, prefix, found.keys() - overrides.keys()) from None

    @classmethod
    def from_url(cls, url: str, **overrides: Any) -> Self:
        """A node with arguments from a URL. `overrides` replace them. Raises `ConfigError`.

        Parameters after the ? are arguments by name. A URL without a host is logged, because such a node calls no peer.

        >>> Node.from_url("crdtcache://:secret@10.0.0.1,10.0.0.2:2738/shop?region=eu").cluster
        'shop'
        """
        arguments = {**from_url(url), **overrides}
        if "peers" not in arguments and arguments.get("listen", "auto") is not None:  # perhaps from an unset variable
            log.warning(
                "the URL of a node names no host, so it calls no node; for a cache of one process add ?listen=none"
            )
        return cls(**arguments)

    def __reduce_ex__(self, protocol: object) -> NoReturn:
        raise TypeError(
            "a Node cannot be copied or pickled: it is one member of a cluster, with an origin and sockets of its own; "
            "make another Node(...) with the same arguments, or take the contents, dict(node.items())"
        )

    def _renew(self, parent: str | None, half_changed: bool) -> None:
        """In a forked child: become a new member. With a `parent`, start at the first use."""
        inherited = self._sharing is not None and self._sharing.inherited
        if inherited:
            abandon(self._replica.begin_empty())
            self._use_store(self._replica.store)
        elif half_changed:
            self._replica.shaken_ns = 0
        reading = self._clock.reading()
        name = self._settings.name.removesuffix(f"-{os.getppid()}")  # a default name ends with the pid
        self._settings = replace(self._settings, name=f"{name}-{os.getpid()}")
        origin = int.from_bytes(os.urandom(8), "big") or 1
        self._replica.renamed(origin, self._settings.name, reading.wall_ms, reading)
        self._flights.renew()
        self._postponed.renew()
        self._subscriptions.renew()
        unused = isinstance(self._driver, Waiter)  # this process was itself forked, and not used yet
        self._attach(None)
        if parent is not None or unused:
            self._parent = parent or self._parent
            self._await_use(self._resume)

    def _resume(self) -> None:
        try:
            self._life.start(None)  # the parent could listen, so what keeps this process from it will pass
            wait_until(lambda: self.running or isinstance(self._driver, Waiter), _RESUME_S)
        except ConfigError as error:
            self._refusal = f"after a fork this node stays on its own: {error}"
            log.warning("%s", self._refusal)

    # ---- life -----------------------------------------------------------------------------------------------------

    def start(self, timeout: Seconds = 5.0) -> Self:
        """Start the node in a thread of its own, and return it as soon as it listens. It never waits for a peer.

        May be called inside an event loop, twice, and after `close()`. Raises `ConfigError` if it cannot listen, or if
        it needs a `secret=`; then nothing was started.

        >>> node = Node(listen="127.0.0.1:0").start()
        >>> node.running
        True
        >>> node.close()
        """
        began = self._life.driver is None
        self._life.start(seconds(timeout))
        self._refusal = ""
        if began:  # a thread watches it: one for each start, not for each call
            close_in_supervisor(self._life)
        return self

    def close(self, timeout: Seconds = CLOSE_S) -> None:
        """Leave the cluster within `timeout`. Values stay in memory, and local calls go on working. Watches end.

        First make sure that a connected peer holds all entries. This takes some ms, or longer while all of them are
        still being filled. If the time is over, the log tells how many values may be lost.
        In a signal handler it may interrupt a change of this node: it then returns at once, and the node is closed when
        the change or the process has ended. Raises `WouldBlock` inside an event loop: use `await node.aclose()` there.

        >>> node = Node(listen="127.0.0.1:0").start()
        >>> node["a"] = 1
        >>> node.close()
        >>> node["a"]
        1
        """
        inside = self._life.inside  # a finalizer, or a postponed call
        if not inside:
            refuse_loop("close()", "await node.aclose()")
        if self._interrupts():  # the network thread needs the lock that the change holds
            self._postponed.add(partial(self.close, timeout))
            return
        if inside:  # the network thread cannot wait for its own end
            with suppress(RuntimeError):  # no thread: the node is closed when the process ends
                threading.Thread(target=self.close, args=(timeout,), name="crdtcache close", daemon=False).start()
            return
        with self._ending_watches(seconds(timeout)):
            self._life.close(seconds(timeout))

    async def aclose(self, timeout: Seconds = CLOSE_S) -> None:  # noqa: ASYNC109 - the twin of close
        """As `close`, in trio or asyncio."""
        with self._ending_watches():
            await self._life.aclose(seconds(timeout))

    @contextmanager
    def _ending_watches(self, handlers_s: float = 0.0) -> Iterator[None]:
        """End the watches and the thread of the handlers after the block; it may take `handlers_s` with the block."""
        end = time.monotonic() + handlers_s
        try:
            yield
        finally:  # a thread that still iterates would keep the process from ending
            self._subscriptions.end()
            self._subscriptions.thread.close(max(0.0, end - time.monotonic()))
            if isinstance(self._driver, Waiter):  # a forked child that was closed is not to start any more
                self._attach(None)

    def __enter__(self) -> Self:
        self._life.begin_block()
        try:
            return self.start()
        except BaseException:
            self._life.end_block()
            raise

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, tb: TracebackType | None) -> None:
        end = time.monotonic() + CLOSE_S
        # Also inside a loop, a notebook's: it waits for threads, not for the network.
        if self._life.end_block() and self._close_last():
            self._subscriptions.thread.close(max(0.0, end - time.monotonic()))

    def _close_last(self) -> bool:
        """Close the node after the last `with`, unless another one has begun meanwhile. Returns whether it did."""
        with self._life.last_end() as ends:
            if ends:
                with self._ending_watches():
                    self._life.close(CLOSE_S)
        return ends

    async def __aenter__(self) -> Self:
        self._life.begin_block()
        try:
            await self._life.enter(5.0)
        except BaseException:
            if self._life.end_block() and self._life.mode == "thread":  # cancelled while it started
                await aside(self._close_last)
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, tb: TracebackType | None
    ) -> bool | None:
        return await self._life.leave(kind, error, tb, self._close_last) if self._life.end_block() else None

    def wait_ready(
        self, timeout: Seconds | None = 10.0, *, min_peers: int | None = None, coverage: float = 1.0
    ) -> bool:
        """Wait until `min_peers` are connected and no entry of theirs is known to be missing here. Returns whether it
        came.

        `timeout`: None to wait for ever. `min_peers`: by default 1 if `peers=` names other nodes, else 0. A running
        node that has been ready stays ready without peers, because it still holds their entries. `coverage`: the share
        of a peer's entries that is enough while this node is being filled, from 0 to 1. The most recently used entries
        come first.

        It does not raise if no peer can be reached. Raises `JoinRefused` if all `peers=` refuse this node, because of
        another `cluster=` or `secret=`; at the end of the time one refusal is enough if no peer is connected. Raises
        `WouldBlock` inside an event loop: use `await node.aready()` there.

        >>> cache.wait_ready(timeout=5)
        True
        """
        refuse_loop("wait_ready()", "await node.aready()")
        self._use()
        wait_until(partial(self._readiness.is_decided, min_peers, coverage), seconds(timeout))
        return self._readiness.result(min_peers, coverage)

    async def aready(
        self,
        timeout: Seconds | None = 10.0,  # noqa: ASYNC109
        *,
        min_peers: int | None = None,
        coverage: float = 1.0,
    ) -> bool:
        """As `wait_ready`, in trio or asyncio."""
        self._use()
        await await_until(partial(self._readiness.is_decided, min_peers, coverage), seconds(timeout))
        return self._readiness.result(min_peers, coverage)

    async def aset(
        self,
        key: K,
        value: V,
        ttl: Seconds | Default | None = DEFAULT,
        *,
        expires_at: datetime | float | None = None,
        if_absent: bool = False,
        if_present: bool = False,
        keep_ttl: bool = False,
    ) -> Version | None:
        """As `set`, in trio or asyncio. With `durability="safe"`, the loop goes on while the disk writes.

        >>> import asyncio
        >>> asyncio.run(cache.aset("a", 1)) == cache.version("a")
        True
        """
        conditions = {"if_absent": if_absent, "if_present": if_present, "keep_ttl": keep_ttl}
        store = partial(self.set, key, value, ttl, expires_at=expires_at, **conditions)
        return store() if self._saved is None else await in_thread(store)

    # ---- loading --------------------------------------------------------------------------------------------------

    @overload
    def fetch(self, key: K, default: None = None, timeout: Seconds = 10.0) -> V | None: ...
    @overload
    def fetch(self, key: K, default: V | D, timeout: Seconds = 10.0) -> V | D: ...
    def fetch(self, key: K, default: object = None, timeout: Seconds = 10.0) -> object:
        """As `get`, but an evicted value is read from the disk (`path=`), or another node is asked for it.

        Waits for at most `timeout`. The nearest node is asked first. The value is then kept in memory again. Cached
        functions, `get_or_set` and loaders fetch before they load. Raises `WouldBlock` inside an event loop: use `await
        node.afetch(...)` there.

        >>> cache["user:42"] = "Ada"
        >>> cache.fetch("user:42")
        'Ada'
        """
        refuse_loop("fetch()", "await node.afetch(...)")
        value: object = self.get(key, MISSING)
        if value is MISSING and self._sharing is not None and not self._sharing.is_settled():
            wait_until(self._sharing.is_settled, seconds(timeout))
            value = self.get(key, MISSING)
        if value is MISSING:
            if self.begin_fetch(key):
                with span("fetch"):
                    wait_until(lambda: not self.is_fetching(key), seconds(timeout))
            value = self.peek(key, MISSING)  # also if it came by itself a moment ago
        return default if value is MISSING else value

    @overload
    async def afetch(self, key: K, default: None = None, timeout: Seconds = 10.0) -> V | None: ...  # noqa: ASYNC109
    @overload
    async def afetch(self, key: K, default: V | D, timeout: Seconds = 10.0) -> V | D: ...  # noqa: ASYNC109
    async def afetch(self, key: K, default: object = None, timeout: Seconds = 10.0) -> object:  # noqa: ASYNC109
        """As `fetch`, in trio or asyncio."""
        value: object = self.get(key, MISSING)
        if value is MISSING and self._sharing is not None and not self._sharing.is_settled():
            await await_until(self._sharing.is_settled, seconds(timeout))
            value = self.get(key, MISSING)
        if value is MISSING:
            if self.begin_fetch(key):
                with span("fetch"):
                    await await_until(lambda: not self.is_fetching(key), seconds(timeout))
            value = self.peek(key, MISSING)
        return default if value is MISSING else value

    def __missing__(self, key: K) -> V:
        """Load a missing key for `[]`. Raises KeyError without a loader, and `WouldBlock` inside an event loop."""
        if self._settings.loader is None:
            raise KeyError(key)
        refuse_loop("the loader of [], for a key that is not here,", "await node.aget_or_set(key)")
        return self.get_or_set(key)

    def get_or_set(
        self,
        key: K,
        default_or_factory: V | Callable[[], V] | Missing = MISSING,
        ttl: Ttl = DEFAULT,
        *,
        stale_ttl: Seconds | Default = DEFAULT,
        single_flight: bool = True,
    ) -> V:
        """The value of `key`. If it is missing, store and return a default, or the result of a function.

        The function is called without arguments, once for all threads that miss the key together. All of them get its
        exception, if it raises. It is the node's `loader` if left out. `stale_ttl`, `single_flight`: as in `cached`.
        Raises `WouldBlock` inside an event loop, also for a key that is here: use `await node.aget_or_set(...)` there.

        >>> cache.get_or_set("answer", lambda: 6 * 7, ttl=60)
        42
        """
        refuse_loop("get_or_set()", "await node.aget_or_set(...)")
        fill = self._fill(ttl, stale_ttl, single_flight=single_flight)
        produce = source(default_or_factory, self._settings.loader, key)
        return cast("V", fill.get(key, plainly(produce)))

    async def aget_or_set(
        self,
        key: K,
        default_or_factory: V | Callable[[], V | Awaitable[V]] | Missing = MISSING,
        ttl: Ttl = DEFAULT,
        *,
        stale_ttl: Seconds | Default = DEFAULT,
        single_flight: bool = True,
    ) -> V:
        """As `get_or_set`, in trio or asyncio; the function may be async."""
        fill = self._fill(ttl, stale_ttl, single_flight=single_flight)
        produce = source(default_or_factory, self._settings.loader, key)
        return cast("V", await fill.aget(key, awaited(produce)))

    def _fill(self, ttl: Ttl, stale_ttl: Seconds | Default, *, single_flight: bool) -> Fill:
        usual = ttl is DEFAULT and stale_ttl is DEFAULT and single_flight
        return self._usual_fill if usual else self._make_fill(ttl, stale_ttl, single_flight=single_flight)

    def _make_fill(self, ttl: Ttl, stale_ttl: Seconds | Default, *, single_flight: bool) -> Fill:
        settings = self._settings
        stale_ms = span_ms(settings.stale_ttl if isinstance(stale_ttl, Default) else stale_ttl, "stale_ttl")
        rule = Rule("get_or_set", ttl, stale_ms, settings.negative_ttl, single_flight=single_flight)
        return Fill(self, self._flights, rule, self._pace)

    def namespace(
        self,
        name: str,
        *,
        ttl: Seconds | Default | None = DEFAULT,
        loader: Callable[[Any], Any] | None = None,
        stale_ttl: Seconds = 0,
        negative_ttl: Seconds | None = None,
    ) -> Namespace[Any, Any]:
        """The keys that begin with `name`, as a mapping of its own with its own `ttl` and `loader`.

        Keys that are not text become tuples: `users[42]` is `cache["user", 42]`.

        >>> users = cache.namespace("user", ttl="1h")
        >>> users["42"] = "Ada"
        >>> cache["user:42"]
        'Ada'
        """
        check_times(ttl=ttl, negative_ttl=negative_ttl)
        rule = Rule(f"namespace {name}", ttl, span_ms(stale_ttl, "stale_ttl"), negative_ttl)
        return Namespace(self, self._flights, name, ttl, rule, loader)

    # ---- functions and events -------------------------------------------------------------------------------------

    @overload
    def cached(self, function: Callable[P, Coroutine[Any, Any, T]], /) -> AsyncCached[P, T]: ...
    @overload
    def cached(self, function: Callable[P, R], /) -> Cached[P, R]: ...
    @overload
    def cached(
        self,
        function: None = None,
        /,
        *,
        ttl: Ttl = DEFAULT,
        key: str | Callable[..., Hashable] | None = None,
        ignore: Collection[str] = (),
        cache_if: Callable[[Any], object] | None = None,
        negative_ttl: Seconds | None = None,
        stale_ttl: Seconds = 0,
        single_flight: bool = True,
        version: int = 0,
    ) -> _Decorator: ...
    def cached(
        self,
        function: Callable[..., Any] | None = None,
        /,
        *,
        ttl: Ttl = DEFAULT,
        key: str | Callable[..., Hashable] | None = None,
        ignore: Collection[str] = (),
        cache_if: Callable[[Any], object] | None = None,
        negative_ttl: Seconds | None = None,
        stale_ttl: Seconds = 0,
        single_flight: bool = True,
        version: int = 0,
    ) -> Any:
        """Decorator: keep the results of a function in the cache. For `def` and `async def`, also of a class.

            @cache.cached(ttl="10m", key="user:{user_id}")
            def load_user(user_id: int) -> dict: ...

        `ttl`: for how long a result is used, or a function of the result that says so (an access token knows it).
        `key`: a template of the parameters, a function of the same arguments, or None. None makes a key of the function
        and all arguments, which only processes with the same source file share. `ignore`: names of parameters that do
        not matter, such as a connection. `cache_if`: a function of the result; only results for which it is true are
        stored. `negative_ttl`: the `ttl` of a result that is None. `stale_ttl`: for how long beyond `ttl` a result is
        served while one caller runs the function again, or if the function fails; `get` shows it that long.
        `single_flight`: callers that miss together wait for one run. `version`: raise it when results of earlier code
        must not be used.

        The result is called as the function is, and has the methods `key`, `peek`, `invalidate`, `refresh`, `put`,
        `cache_info` and `cache_clear`. Raises `ConfigError` for a function that cannot be cached.

        >>> @cache.cached(ttl="10m", key="square:{x}")
        ... def square(x):
        ...     print("computing")
        ...     return x * x
        >>> square(3), square(3)
        computing
        (9, 9)
        """

        def decorate(function: Callable[..., Any]) -> Any:
            return make_cached(
                self,
                self._flights,
                self._names,
                function,
                ttl=ttl,
                key=key,
                ignore=ignore,
                cache_if=cache_if,
                negative_ttl=negative_ttl,
                stale_ttl=stale_ttl,
                single_flight=single_flight,
                version=version,
            )

        return decorate if function is None else decorate(function)

    def writes(
        self, key: str | Callable[..., Hashable], *, ttl: Seconds | Default | None = DEFAULT
    ) -> Callable[[F], F]:
        """Decorator: store the result of the function under `key`, once the function has succeeded (write-through).

        `key`: a template of its parameters such as "user:{user.id}", or a function of the same arguments. It takes
        `def` and `async def`, and methods. The key is deleted if the function raises, returns None, or returns what
        cannot be stored. It is also deleted if the function took longer than half a second, because another node may
        have loaded the old value meanwhile.

        >>> @cache.writes("user:{user_id}")
        ... def rename(user_id, name):
        ...     return {"name": name}
        >>> rename(42, "Ada") == cache["user:42"]
        True
        """
        return lambda function: writing(self, function, key, ttl)

    def invalidates(self, *targets: Target) -> Callable[[F], F]:
        """Decorator: each call of the function deletes `targets` on every node, also if it raises.

        A target is a cached function, a template such as "user:{user_id}", or a function of the same arguments. The
        parameters of a cached function are found by name among those of the decorated one. Raises `ConfigError` if one
        is missing there.

        >>> cache["user:42"] = "Ada"
        >>> @cache.invalidates("user:{user_id}")
        ... def remove(user_id):
        ...     pass
        >>> remove(42)
        >>> "user:42" in cache
        False
        """
        return lambda function: invalidating(self, function, targets)

    def on(
        self, *kinds: Kind, prefix: Prefix = "", scope: Scope = "every", call: Handler | None = None
    ) -> Subscription:
        """Call a handler at every event of `kinds` (default: all) whose key begins with `prefix`. `close()` of the
        result ends it.

        The handler is `call`, or the function that the result decorates. It gets an `Event`. All handlers of a node run
        one after the other in a thread of their own, in the order of the events: a write never waits for them, and
        `wait_handled()` does. Of more than 10,000 events that wait for a handler the oldest are dropped, and it gets
        one event "lost". An exception of the handler is logged.

        `scope="one"`: only one of all connected nodes calls the handler. So all of them must subscribe, also those of
        other services: the events that fall to a node without the handler are not handled. During a network split each
        side has one. Raises ValueError for an unknown kind.

        >>> users = []
        >>> @cache.on("set", prefix="user:")
        ... def note(event):
        ...     users.append(event.key)
        >>> cache["user:42"] = "Ada"
        >>> cache.wait_handled(), users
        (True, ['user:42'])
        """
        return self._subscriptions.subscribe(kinds, prefix, call, scope)

    def wait_handled(self, timeout: Seconds | None = 5.0) -> bool:
        """Wait until the handlers have run for everything that has changed here until now: for tests, above all.

        Returns whether they ended within `timeout`; None waits for ever. Raises `WouldBlock` in a handler, and inside
        an event loop: use `await node.ahandled()` there.

        >>> keys = []
        >>> subscription = cache.on("set", call=lambda event: keys.append(event.key))
        >>> cache["a"] = 1
        >>> cache.wait_handled(), keys
        (True, ['a'])
        """
        refuse_loop("wait_handled()", "await node.ahandled()")
        return wait_until(self._subscriptions.thread.caught_up(), seconds(timeout), _REQUEST_S)

    async def ahandled(self, timeout: Seconds | None = 5.0) -> bool:  # noqa: ASYNC109
        """As `wait_handled`, in trio or asyncio."""
        return await await_until(self._subscriptions.thread.caught_up(), seconds(timeout), _REQUEST_S)

    def _start_handlers(self, _events: object) -> None:
        if self._subscriptions.thread.asleep:
            self._subscriptions.thread.wake()

    def watch(self, *kinds: Kind, prefix: Prefix = "", buffer: int = 1_000) -> Watch:
        """The events from now on, for `for event in watch` in a thread or `async for` in trio and asyncio.

        At most `buffer` events wait to be taken. Beyond it the oldest are dropped and counted in `dropped`. `close()`
        of the watch or of the node ends it, and so does the end of a `with`.

        >>> with cache.watch("set") as watch:
        ...     cache["a"] = 1
        ...     next(iter(watch)).key
        'a'
        """
        return Watch(self._subscriptions.subscribe(kinds, prefix, None), buffer)

    # ---- status and waiting -----------------------------------------------------------------------------------------

    @property
    def name(self) -> str:
        """The name of this node, for people.

        >>> Node(name="web-1").name
        'web-1'
        """
        return self._settings.name

    @property
    def cluster(self) -> str:
        """The name of the cluster. Nodes of another cluster are refused.

        >>> Node(cluster="shop").cluster
        'shop'
        """
        return self._settings.cluster

    @property
    def region(self) -> str:
        """The region of this node.

        >>> Node(region="eu").region
        'eu'
        """
        return self._settings.region

    @property
    def running(self) -> bool:
        """Whether the node takes part in the cluster now.

        >>> cache.running
        False
        """
        return self._life.running

    @property
    def peers(self) -> list[Peer]:
        """The other nodes that this one knows, connected or not. In a forked child this starts the node, as `get` does.

        >>> cache.peers
        []
        """
        self._use()
        return self._members()

    def _members(self) -> list[Peer]:
        with self._lock:
            return self._replica.peers(self._clock.reading().mono_ns)

    @property
    def regions(self) -> dict[str, Region]:
        """The known regions, this node's first: number of peers, connected peers, and their greatest lag.

        >>> cache.regions
        {'default': Region(peers=0, connected=0, lag_ms=None)}
        """
        return regions_of(self._settings.region, self.peers)

    def repair(self, peer: str | None = None, timeout: Seconds = 30.0) -> RepairReport:
        """Compare with `peer` (a name; None: all that are connected) and exchange the differences.

        Nodes do this by themselves. Call it to be sure, for example after an incident. Returns a report after at most
        `timeout`. Network failures do not raise. Raises ValueError if `peer` is not connected, and `WouldBlock` inside
        an event loop: use `await node.arepair()` there.

        >>> cache.repair().peers
        0
        """
        refuse_loop("repair()", "await node.arepair()")
        repairing = self._repairing(peer)
        wait_until(repairing.step, seconds(timeout))
        return repairing.report()

    async def arepair(self, peer: str | None = None, timeout: Seconds = 30.0) -> RepairReport:  # noqa: ASYNC109
        """As `repair`, in trio or asyncio."""
        repairing = self._repairing(peer)
        await await_until(repairing.step, seconds(timeout))
        return repairing.report()

    def _repairing(self, peer: str | None) -> Repairing:
        self._refuse_interrupt("repair()")
        self._use()
        return Repairing(self._replica, self._lock, self._clock, lambda: self._driver, peer)

    def wait_replicated(
        self, version: Version | str | None = None, *, to: Reach = "one", timeout: Seconds | None = 5.0
    ) -> Replicated:
        """Wait until other nodes have the writes of this node: all writes until now, or those up to `version`.

        `to`: "one" other node, all of this "region", the "majority" of all nodes, one node in each of the other
        "regions", "all", or a number of other nodes. Nodes that are down are not counted. Returns the result after at
        most `timeout`, with `why` if it is not `ok`. Network failures do not raise. Raises ValueError for another `to`
        and for text that is no version, and `WouldBlock` inside an event loop: use `await node.areplicated()` there.

        >>> cache["a"] = 1
        >>> cache.wait_replicated(to="one", timeout=1).why
        'this node does not run: call start()'
        """
        refuse_loop("wait_replicated()", "await node.areplicated()")
        receipts = self._receipts(version, to)
        wait_until(receipts.step, seconds(timeout))
        return receipts.report()

    async def areplicated(
        self,
        version: Version | str | None = None,
        *,
        to: Reach = "one",
        timeout: Seconds | None = 5.0,  # noqa: ASYNC109
    ) -> Replicated:
        """As `wait_replicated`, in trio or asyncio."""
        receipts = self._receipts(version, to)
        await await_until(receipts.step, seconds(timeout))
        return receipts.report()

    def _receipts(self, version: Version | str | None, to: Reach) -> Receipts:
        self._refuse_interrupt("wait_replicated()")
        self._use()
        if not isinstance(version, Version | None) and (version.__class__ is not str or "-" not in version):
            raise ValueError(f"wait_replicated({version!r}): not a version; did you mean to={version!r}?")
        with self._lock:
            wanted = _version(version) if version is not None else self._replica.written
        alone = self._readiness.alone
        return Receipts(self._replica, self._lock, self._clock, lambda: self._driver, wanted, to, alone_is_enough=alone)

    def wait_seen(self, version: Version | str, timeout: Seconds | None = 5.0) -> bool:
        """Wait until the write of `version`, or a later one that replaces it, is here, with all earlier writes of its
        node.

        To read your own write on another node, send `str(version)` with the request. Returns whether it came within
        `timeout`. Raises ValueError for text that is no version, and `WouldBlock` inside an event loop: use `await
        node.aseen()` there.

        >>> version = cache.set("a", 1)
        >>> cache.wait_seen(str(version))
        True
        """
        refuse_loop("wait_seen()", "await node.aseen()")
        self._use()
        return wait_until(lambda: self._has_seen(version), seconds(timeout), _REQUEST_S)

    async def aseen(self, version: Version | str, timeout: Seconds | None = 5.0) -> bool:  # noqa: ASYNC109
        """As `wait_seen`, in trio or asyncio."""
        self._use()
        return await await_until(lambda: self._has_seen(version), seconds(timeout), _REQUEST_S)

    def _has_seen(self, version: Version | str) -> bool:
        wanted = _version(version)
        with self._lock:
            return self._replica.has_seen(wanted)

    def digest(self) -> int:
        """64 bits over all visible entries. Nodes of a cluster with equal digests hold equal entries.

        >>> before = cache.digest()
        >>> cache["a"] = 1
        >>> cache.digest() == before
        False
        """
        self._refuse_interrupt("digest()")
        self._use()
        with self._lock:
            return self._replica.digest()

    def inspect(self, key: K) -> str:
        """One sentence that explains why `key` is here or missing: the node that wrote or deleted it, when, and how far
        it got.

        >>> version = cache.set("user:42", "Ada", ttl=30)
        >>> cache.inspect("user:42")
        "'user:42' is here: written ... ago by this node, expires in ... s, no peer is connected, version ..."
        """
        own_key = self._as_key(key)
        self._recall(own_key)
        reading = self._clock.reading()
        with self._lock:
            entry, mark, seen = self._replica.trace(own_key)
            peers, evicted = self._replica.peers(reading.mono_ns), self._replica.map.evicted
            here, partial = self._replica.bytes_here(own_key), self._replica.partial
        filling = not self._readiness.can_serve()
        unreadable = ""
        try:
            if entry is not None and isinstance(entry[VALUE], Packed):
                self._decode(entry[VALUE])
        except EncodeError as error:
            unreadable = str(error)
        refused = [each for each in list(self._refused) if each[0] == key]
        return sentence(
            key,
            entry,
            mark,
            seen,
            peers,
            own=self._replica.origin,
            region=self.region,
            evicted=evicted,
            here=here,
            largest=self._inline,
            unreadable=unreadable,
            filling=filling,
            refused=refused[-1][1:] if refused else None,
            partial=partial,
            now_ms=reading.wall_ms,
        )

    def stats(self) -> dict[str, int]:
        """Counters since the constructor, and current sizes. Hits of several threads at once may be missing from the
        count.

        >>> cache["a"] = 1
        >>> cache.stats()["writes"], cache.stats()["live"]
        (1, 1)
        """
        self._refuse_interrupt("stats()")
        with self._lock:
            counts = self._replica.stats()
        own = {"hits": self._hits, "misses": self._misses, "writes": self._writes, "unreadable": self._unreadable}
        for name in "hits", "misses", "writes":
            own[name] += sum(getattr(space, name) for space in self._keyspaces)
        own |= {"unstored": self._unstored, "handlers_failed": self._subscriptions.failed}
        return {**own, **counts}

    def hot_keys(self, limit: int = 10) -> list[tuple[K, float]]:
        """The keys that this process has looked up most in the last minute, each with its share of all lookups.

        They come from a sample of the lookups while the node runs, hits and misses alike. They are not in `status()`,
        because a health page may be public.

        >>> cache.hot_keys()
        []
        """
        return self._hot_keys.top(limit)

    def conflicts(self) -> list[Conflict]:
        """The latest concurrent writes of which one was lost, the latest first: at most 20.

        One of the two nodes that wrote notes a conflict, and `stats()["overwritten"]` counts them. After a split, the
        winning write may replace the other one before that was sent again. Then the conflict is not noted.

        >>> cache.conflicts()
        []
        """
        self._refuse_interrupt("conflicts()")
        reading = self._clock.reading()
        with self._lock:
            noted, peers = list(self._replica.map.conflicts), self._replica.peers()
        return conflicts_of(noted, self.name, self._replica.origin, peers, reading.wall_ms)

    def cache_info(self) -> CacheInfo:
        """`(hits, misses, maxsize, currsize)`, as `functools.lru_cache` reports it.

        >>> cache.get("a")
        >>> cache.cache_info()
        CacheInfo(hits=0, misses=1, maxsize=100000, currsize=0)
        """
        return CacheInfo(self._hits, self._misses, self.maxsize, len(self))

    def status(self) -> dict[str, Any]:
        """Everything about this node as JSON types, for a health page. The secret is masked.

        In a forked child this starts the node, as `get` does, because a health check may be the first use.

        >>> cache.status()["state"], cache.status()["conditions"]
        ('new', [])
        """
        self._use()
        driver = self._life.driver
        return portrait(
            name=self.name,
            origin=self._replica.origin,
            generation=self._replica.generation,
            state=self._state(),
            mode=self._life.mode,
            host=self._sharing.status() if self._sharing is not None else None,
            address=driver.address if driver is not None else "",
            resp=driver.clients.address("resp") if driver is not None else "",
            http=driver.clients.address("http") if driver is not None else "",
            advertise=self._replica.advertise,
            disk=self._life.disk.state if self._life.disk is not None else None,
            conditions=self._conditions(),
            clock=self._replica.correction,
            settings=self._settings.shown(),
            peers=self._members(),
            traffic=driver.traffic if driver is not None else {},
            digest=self.digest(),
            stats=self.stats(),
            ready=self._readiness.passes_probe(),
            partial=self._replica.partial,
        )

    def _state(self) -> str:
        if self.running:
            return "running"
        if self._life.driver is not None:
            return "restarting"
        return "forked" if isinstance(self._driver, Waiter) else "closed" if self._life.began else "new"

    def _conditions(self) -> list[str]:
        driver, handlers = self._life.driver, self._subscriptions.thread.conditions()
        if self._life.disk is not None:
            handlers += self._life.disk.conditions.texts()
        if driver is None:
            alone = self._life.began or not self._settings.peers  # it has been closed, or is for this process only
            reason = self._refusal or ("" if alone else "not started: call start(), or use `with`")
            return [*handlers, reason] if reason else handlers
        itself = driver.names_only_itself and not any(peer.connected for peer in self._members())
        alone_so_far = "peers= names only this node: working alone until another one calls"
        with self._lock:
            crowded = self._replica.partial and not (self._sharing or self._replica.full_members())
        too_small = (
            f"max_bytes={self._settings.max_bytes} has no room for all keys, and no connected node has: keys that none "
            "of them holds are misses; raise it on at least one node"
        )
        found = [text for holds, text in ((itself, alone_so_far), (crowded, too_small)) if holds]
        return [*found, *handlers, *driver.conditions.texts()]

    def _repr_html_(self) -> str:
        """The table that a notebook shows."""
        return page(self.status())

    def __dir__(self) -> list[str]:
        return [name for name in super().__dir__() if name not in FOR_LOADERS]

    def __repr__(self) -> str:
        settings = self._settings
        return summary(
            self.name, settings.cluster, settings.region, self._state(), self._members(), self._replica.store.live
        )


class _Decorator(Protocol):
    """The result of `cached(...)`. It keeps the types of the function that it decorates."""

    @overload
    def __call__(self, function: Callable[P, Coroutine[Any, Any, T]], /) -> AsyncCached[P, T]: ...
    @overload
    def __call__(self, function: Callable[P, R], /) -> Cached[P, R]: ...
    def __call__(self, function: Callable[..., Any], /) -> Any: ...


def _version(version: Version | str) -> Version:
    return Version.parse(version) if isinstance(version, str) else version


def _without_server(error: ImportError) -> ConfigError:
    return ConfigError(f"http= and web_app() need more packages ({error}): pip install 'crdtcache[server]'")
