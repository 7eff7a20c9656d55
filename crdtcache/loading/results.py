"""Loads a value that is missing: runs a function for a key and stores what it returns.

The first caller that misses runs the function, in its own thread or task, and the others wait for it
(`single_flight`). Other processes that miss the key meanwhile wait for the result, too, for a limited time: the load
is announced to them. If the key is written or deleted meanwhile, the result is returned but not stored: a value that
was read before an invalidation must not outlive it. A result that cannot be stored (too large, no encoding) is
returned all the same. That is logged once and counted as `unstored`, because a cache may make a service slow but not
break it.

In the last `stale_ms` of its time a loaded value is stale. The first caller that finds it so runs the function again.
The other callers are given the stale value, and so is the first if the function fails (`outages`). Decision: the
renewal is the caller's own run. The refused alternative, a thread or task in the background, runs a user's code without
the caller's context (a request's transaction, a task's cancellation), and after the event loop has ended.

A caller in a transaction that has written runs the function for itself alone (`transactions`).
"""

from __future__ import annotations

import functools
import inspect
import logging
from collections.abc import Awaitable, Callable, Hashable, Iterable, Iterator, Sequence
from typing import Any, Final, Literal, NamedTuple, TypeAlias

from crdtcache.cache.loads import Loads
from crdtcache.config.units import MISSING, Default, Seconds, milliseconds
from crdtcache.core.clock import stamp_ms
from crdtcache.errors import ConfigError, EncodeError, NotSaved, ValueTooLarge
from crdtcache.loading.django_transactions import follow_django
from crdtcache.loading.outages import Errors, Outages, is_outage
from crdtcache.loading.single_flight import Flight, Flights, Leader
from crdtcache.loading.transactions import Transaction, at_end, current, entered, has_changed, still_open
from crdtcache.process.loops import event_loop
from crdtcache.process.spans import span
from crdtcache.process.wait import await_until, now, wait_until
from crdtcache.values.tagged import Marks

__all__ = ["Fill", "Pace", "Rule", "Ttl", "awaited", "forgiven", "invalidate", "plainly", "source"]

log = logging.getLogger("crdtcache")

_SLOW_S: Final = 0.01  # a function that takes as long is announced to other nodes
_LONGEST_MS: Final = 10_000  # for so long other nodes wait
_LOOK_S: Final = 0.02  # how often they look, at least
_PAUSE_S: Final = 0.25  # the longest pause before a load, in which an earlier one may be heard of

Ttl: TypeAlias = "Seconds | Default | Callable[[Any], Seconds | None] | None"
"""The time to live of a result, or a function of the result that returns it; 0 or less: the result is not stored."""


class Rule(NamedTuple):
    """How results are stored.

    `ttl`: for how long a result is fresh. `stale_ms`: for how long it is served beyond that. `negative_ttl`: the `ttl`
    of a result that is None, if that shall differ. `cache_if`: a function of the result; stored are those for which it
    is true. `single_flight`: callers that miss together wait for one run. `stale_on`: the errors after which a
    stale value is served.
    """

    name: str
    ttl: Ttl
    stale_ms: int = 0
    negative_ttl: Seconds | None = None
    cache_if: Callable[[Any], object] | None = None
    single_flight: bool = True
    stale_on: Errors = Exception

    def ttl_of(self, result: Any) -> Seconds | Default | None:
        """The time to live of `result`."""
        if result is None and self.negative_ttl is not None:
            return self.negative_ttl
        return self.ttl(result) if callable(self.ttl) else self.ttl

    def verdict(self, result: Any) -> tuple[bool, Seconds | Default | None]:
        """Whether `result` is to be stored, and its time to live. Raises what the user's functions raise."""
        if self.cache_if is not None and not self.cache_if(result):
            return False, None
        ttl = self.ttl_of(result)
        return ttl is None or isinstance(ttl, Default) or milliseconds(ttl, "ttl") > 0, ttl


class Pace:
    """How long the last run took, and which runs have failed. All calls of `get_or_set` share one."""

    __slots__ = ("outages", "took_s")

    def __init__(self, *, one_source: bool = False) -> None:
        self.took_s = 10 * _PAUSE_S  # the first pause may be the longest
        self.outages = Outages(one_source=one_source)


class _RunTimer:
    """For a `with` around a run. A class, because a `contextmanager` takes three times as long."""

    __slots__ = ("_began_s", "_pace")

    def __init__(self, pace: Pace) -> None:
        self._pace = pace

    def __enter__(self) -> None:
        self._began_s = now()

    def __exit__(self, *_: object) -> None:
        # It grows slowly: one slow run among quick ones, as of `get_or_set`, shall not make the next one pause.
        self._pace.took_s = min(now() - self._began_s, 2 * self._pace.took_s)


class _Run(NamedTuple):
    """The state of the cache when a run began: the time of its load, and the marks of its tags (None: no storing)."""

    as_of: int
    marks: Marks | None


class Fill:
    """Gives the values of one function, or of one place that loads. Raises what the function raises."""

    __slots__ = ("_cache", "_flights", "_pace", "hits", "misses", "rule")

    def __init__(self, cache: Loads, flights: Flights, rule: Rule, pace: Pace | None = None) -> None:
        self._cache = cache
        self._flights = flights
        self.rule = rule
        self.hits = self.misses = 0
        self._pace = pace or Pace(one_source=True)
        follow_django()

    def get(self, key: Hashable, produce: Callable[[], Any], tags: Sequence[str] = ()) -> Any:
        """The value of `key`, else what `produce` returns, run once for all callers that miss it meanwhile."""
        value = self._cache.mapping.get(key, MISSING)
        if value is MISSING or self.is_stale(key) or (entered.get() and self.is_changed(key, tags)):
            return self.load(key, produce, value, tags)
        self.hits += 1
        return value

    async def aget(self, key: Hashable, produce: Callable[[], Awaitable[Any]], tags: Sequence[str] = ()) -> Any:
        """As `get`, in trio or asyncio."""
        value = self._cache.mapping.get(key, MISSING)
        if value is MISSING or self.is_stale(key) or (entered.get() and self.is_changed(key, tags)):
            return await self.aload(key, produce, value, tags)
        self.hits += 1
        return value

    def is_stale(self, key: Hashable) -> bool:
        """Whether the value of `key`, which was found just now, should be renewed."""
        return self.rule.stale_ms > 0 and not self._cache.is_fresh(key, self.rule.stale_ms)

    def is_changed(self, key: Hashable, tags: Sequence[str]) -> bool:
        """Whether the caller's transaction has invalidated `key`, one of its tags, or all keys of this function."""
        return has_changed(self._cache, (key, self, *self._cache.forms.tag_keys(tags)))

    def load(self, key: Hashable, produce: Callable[[], Any], stale: object, tags: Sequence[str] = ()) -> Any:
        """Run `produce` for a key that was missed, as `get` does. `stale`: the value that was found, or MISSING."""
        way, stale = self._way(key, produce, stale, tags)
        if way == "pause":
            return stale
        try:
            if way == "alone":
                return self.run(key, produce, None, stale, tags)
            return self._load_once(key, produce, stale, tags)
        finally:
            self._pace.outages.tried(key)

    async def aload(
        self, key: Hashable, produce: Callable[[], Awaitable[Any]], stale: object, tags: Sequence[str] = ()
    ) -> Any:
        """As `load`, in trio or asyncio."""
        way, stale = self._way(key, produce, stale, tags)
        if way == "pause":
            return stale
        try:
            if way == "alone":
                return await self.arun(key, produce, None, stale, tags)
            return await self._aload_once(key, produce, stale, tags)
        finally:
            self._pace.outages.tried(key)

    def _way(
        self, key: Hashable, produce: object, stale: object, tags: Sequence[str]
    ) -> tuple[Literal["pause", "alone", "together"], object]:
        """The way in which a caller that has missed gets its value, and the stale value that it may use."""
        self.misses += 1
        transactions = current(_arguments(produce))
        if transactions and self.is_changed(key, tags):
            stale = MISSING
        if stale is not MISSING and not self._pace.outages.may_try(key, self._cache.latest(key), self._cache.now_ms()):
            return "pause", stale
        return "alone" if transactions and self._is_private(key, tags, transactions) else "together", stale

    def _is_private(self, key: Hashable, tags: Sequence[str], transactions: tuple[Transaction, ...]) -> bool:
        """Whether the caller may read rows that are not committed, or a snapshot from before the last invalidation."""
        if any(each.is_dirty() for each in transactions):
            return True
        began = [each.began_s for each in transactions if each.began_s is not None]
        if not began:
            return False
        cache = self._cache
        latest = max(map(cache.latest, (key, *cache.forms.tag_keys(tags))))
        return stamp_ms(latest) >= cache.now_ms() - int(1_000 * (now() - min(began))) - 1

    def _board(self, key: Hashable, tags: Sequence[str], *, plain: bool) -> tuple[Flight, Leader | None]:
        """A caller that comes after the invalidation of the key or of a tag joins no flight from before it."""
        return self._flights.board(key, (self._cache.latest(key), self._cache.writer.marks(tags)), plain=plain)

    def _load_once(self, key: Hashable, produce: Callable[[], Any], stale: object, tags: Sequence[str]) -> Any:
        while (self.rule.single_flight or stale is not MISSING) and self._may_wait():
            flight, leader = self._board(key, tags, plain=True)
            if leader is not None:
                with self._flights.lead(key, flight, self._withdraw):
                    value = self._arrived(key, flight)
                    if value is MISSING and stale is MISSING and event_loop() is None:
                        for done, most_s in self._other_nodes(key):
                            with span("wait", self.rule.name):
                                wait_until(done, most_s, _LOOK_S)
                            value, stale = self._arrived(key, flight), self._cache.mapping.peek(key, MISSING)
                    return self.run(key, produce, flight, stale, tags) if value is MISSING else value
            if stale is not MISSING:
                return stale  # another caller is renewing it
            if not flight.wait():
                return self.run(key, produce, flight, stale, tags)
            if not flight.shared:
                break
            value = flight.outcome()
            if value is not MISSING:
                return value
        if stale is MISSING and event_loop() is None and self._may_wait() and self._cache.begin_fetch(key):
            with span("wait", self.rule.name):
                wait_until(lambda: not self._cache.is_fetching(key), _LONGEST_MS / 1_000, _LOOK_S)
            stale = self._cache.mapping.peek(key, MISSING)
            if stale is not MISSING and not self.is_stale(key):
                return stale
        return self.run(key, produce, None, stale, tags)

    async def _aload_once(
        self, key: Hashable, produce: Callable[[], Awaitable[Any]], stale: object, tags: Sequence[str]
    ) -> Any:
        while (self.rule.single_flight or stale is not MISSING) and self._may_wait():
            flight, leader = self._board(key, tags, plain=False)
            if leader is not None:
                with self._flights.lead(key, flight, self._withdraw):
                    value = self._arrived(key, flight)
                    if value is MISSING and stale is MISSING:
                        for done, most_s in self._other_nodes(key):
                            with span("wait", self.rule.name):
                                await await_until(done, most_s, _LOOK_S)
                            value, stale = self._arrived(key, flight), self._cache.mapping.peek(key, MISSING)
                    return await self.arun(key, produce, flight, stale, tags) if value is MISSING else value
            if stale is not MISSING:
                return stale
            if not await flight.await_():
                return await self.arun(key, produce, flight, stale, tags)
            if not flight.shared:
                break
            value = flight.outcome()
            if value is not MISSING:
                return value
        if stale is MISSING and self._may_wait() and self._cache.begin_fetch(key):
            with span("wait", self.rule.name):
                await await_until(lambda: not self._cache.is_fetching(key), _LONGEST_MS / 1_000, _LOOK_S)
            stale = self._cache.mapping.peek(key, MISSING)
            if stale is not MISSING and not self.is_stale(key):
                return stale
        return await self.arun(key, produce, None, stale, tags)

    def _may_wait(self) -> bool:
        """Whether this caller may wait for other threads.

        A signal handler or finalizer may not if its thread holds a lock: the others need that lock to go on.
        """
        return not (self._cache.interrupts() or self._flights.interrupts())

    def run(
        self,
        key: Hashable,
        produce: Callable[[], Any],
        flight: Flight | None = None,
        stale: object = MISSING,
        tags: Sequence[str] = (),
    ) -> Any:
        """Run `produce` and store what it returns; if its source is down, `stale` unless that is MISSING."""
        with _RunTimer(self._pace), span("load", self.rule.name):
            run = self._begin(key, tags)
            try:
                result = produce()
            except Exception as error:
                if stale is MISSING or not self._serves_stale(key, error, run):
                    raise
                return stale
            self._store(flight, key, result, run, keeps=stale is not MISSING)
            return result

    async def arun(
        self,
        key: Hashable,
        produce: Callable[[], Awaitable[Any]],
        flight: Flight | None = None,
        stale: object = MISSING,
        tags: Sequence[str] = (),
    ) -> Any:
        """As `run`, in trio or asyncio."""
        with _RunTimer(self._pace), span("load", self.rule.name):
            run = self._begin(key, tags)
            try:
                result = await produce()
            except Exception as error:
                if stale is MISSING or not self._serves_stale(key, error, run):
                    raise
                return stale
            self._store(flight, key, result, run, keeps=stale is not MISSING)
            return result

    def _begin(self, key: Hashable, tags: Sequence[str]) -> _Run:
        """The function is about to run. `_way` or `refresh` has entered the caller's transactions."""
        is_private = entered.get() and self._is_private(key, tags, still_open())
        return _Run(self._cache.began(key), None if is_private else self._cache.writer.marks(tags))

    def _withdraw(self, key: Hashable) -> None:
        """If a flight ends without a result, other nodes need not wait for one any more."""
        self._cache.announce(key, 0)

    def known_keys(self, below: str = "") -> list[Any]:
        """All keys that are here or being loaded: if they are cleared now, what is being loaded is old by then.

        `below`: as in `Reader.known_keys`.
        """
        return list(dict.fromkeys([*self._cache.reader.known_keys(below), *self._flights.keys()]))

    def _arrived(self, key: Hashable, flight: Flight) -> object:
        """The value that another flight stored after this leader had missed it, or MISSING."""
        value = self._cache.mapping.peek(key, MISSING)
        if value is MISSING or self.is_stale(key):
            return MISSING
        flight.land(lambda: self._cache.mapping.peek(key, MISSING))
        return value

    def _other_nodes(self, key: Hashable) -> Iterator[tuple[Callable[[], bool], float]]:
        """The waits, each with its limit in seconds, that let one node load `key` for all that miss it together.

        If this node has evicted the value, or if a large one is on its way, it comes from another node. A load inside
        another one may wait for that, too.

        The load of a slow function is announced. If two nodes do that at once, the earlier one loads. So this node
        first waits for the answers of the others, for a short time at most. A load inside another one waits for no
        node: that might wait for this one.
        """
        cache = self._cache
        if cache.begin_fetch(key):
            yield lambda: not cache.is_fetching(key), _LONGEST_MS / 1_000
            if key in cache.mapping:
                return
        took_s = self._pace.took_s
        if took_s < _SLOW_S or self._flights.is_nested():
            return
        if not cache.loads_elsewhere(key) and cache.announce(key, _LONGEST_MS):
            yield lambda: cache.loads_elsewhere(key) or cache.is_announced(key), min(took_s / 10, _PAUSE_S)
        if cache.loads_elsewhere(key):
            yield lambda: not cache.loads_elsewhere(key), _LONGEST_MS / 1_000

    def _serves_stale(self, key: Hashable, error: Exception, run: _Run) -> bool:
        """Whether the stale value stands in after `error`. If the source has answered with it, the value is removed."""
        cache, name = self._cache, self.rule.name
        if is_outage(error, self.rule.stale_on):
            self._pace.outages.failed(key, cache.latest(key), cache.now_ms())
            cache.note_once(f"stale {name}", f"{name} failed, a stale value is served: {error!r}")
            return True
        self._pace.outages.succeeded(key)
        if cache.latest(key) < run.as_of:
            with forgiven(cache, name):
                cache.mapping.delete(key)
        return False

    def _store(self, flight: Flight | None, key: Hashable, result: Any, run: _Run, *, keeps: bool) -> None:
        """Store a result unless the key has changed since the load began, and give copies to the callers that wait.

        `keeps`: a stale value stays if the result is not to be stored. `refresh` deletes the old value then.
        """
        cache, rule = self._cache, self.rule
        self._pace.outages.succeeded(key)
        transactions = current()
        if run.marks is None or (transactions and any(each.is_dirty() for each in transactions)):
            # The function itself may have written.
            if flight is not None:
                flight.shared = False
            return
        try:
            wanted, ttl = rule.verdict(result)
        except Exception as error:  # noqa: BLE001 - the function has succeeded, and its caller gets the result
            wanted, ttl = False, None
            self._refuse(key, result, ConfigError(f"its ttl= or cache_if= failed: {error!r}"))
        try:
            stored = cache.forms.encoded(result, key=key, marks=run.marks)
        except (EncodeError, ValueTooLarge) as error:
            if wanted:
                self._refuse(key, result, error)
                wanted = False
            if isinstance(error, EncodeError):
                stored = None
                if flight is not None:
                    flight.shared = False
            else:  # too large for the map; the waiting callers are given copies
                stored = cache.forms.encoded(result, limited=False, key=key)
        with forgiven(cache, rule.name):
            if wanted:
                cache.put_loaded(key, stored, ttl, run.as_of, rule.stale_ms, marks=run.marks)
                if result is not None:
                    cache.note_result(rule.name, "")
            elif not keeps and key in cache.mapping and cache.latest(key) < run.as_of:
                cache.mapping.delete(key)
        if flight is not None and flight.shared:  # also if the key has changed: the callers began to wait before that
            flight.land(lambda: cache.reader.open(stored, key))

    def _refuse(self, key: Hashable, result: object, error: Exception) -> None:
        """Only the log has `error`, which may quote data. `status()` may be public."""
        self._cache.not_stored(self.rule.name, key, error)
        why = "is too large" if isinstance(error, ValueTooLarge) else "cannot be encoded"
        fault = "ttl= or cache_if= fails" if isinstance(error, ConfigError) else f"a {type(result).__name__} {why}"
        self._cache.note_result(self.rule.name, fault)


def _arguments(produce: object) -> tuple[object, ...]:
    """The arguments of a call of a cached function."""
    return (*produce.args, *produce.keywords.values()) if isinstance(produce, functools.partial) else ()


def invalidate(cache: Loads, key: Hashable, arguments: Iterable[object] = ()) -> bool:
    """Delete `key` now, and again when the caller's transactions end. Returns whether it was visible here."""
    at_end(current(arguments), cache, key, functools.partial(cache.mapping.delete, key))
    return cache.mapping.delete(key)


class forgiven:  # noqa: N801 - used as `contextlib.suppress` is
    """The function `name` has succeeded. If the disk does not take the change, only log that, or it would run again."""

    __slots__ = ("_cache", "_name")

    def __init__(self, cache: Loads, name: str) -> None:
        self._cache, self._name = cache, name

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, stack: object) -> bool:
        if isinstance(error, NotSaved):
            self._cache.note_once("not saved", f"after {self._name}: {error}")
        return isinstance(error, NotSaved)


def source(default_or_factory: object, loader: Callable[[Any], object] | None, key: Hashable) -> Callable[[], Any]:
    """The function that `get_or_set` loads with: a default, a function without arguments, or the loader."""
    if default_or_factory is not MISSING:
        return default_or_factory if callable(default_or_factory) else lambda: default_or_factory
    if loader is None:
        raise TypeError("get_or_set(key) needs a default, a function, or a loader=")
    return lambda: loader(key)


def plainly(produce: Callable[[], Any]) -> Callable[[], Any]:
    """`produce`, refused if it is async."""

    def plain() -> Any:
        value = produce()
        if inspect.isawaitable(value):
            if inspect.iscoroutine(value):
                value.close()
            raise TypeError("the function that makes the value (or loader=) is async: use `await aget_or_set(...)`")
        return value

    return plain


def awaited(produce: Callable[[], Any]) -> Callable[[], Awaitable[Any]]:
    """`produce`, async or not, as something to await."""

    async def awaited() -> Any:
        value = produce()
        return await value if inspect.isawaitable(value) else value

    return awaited
