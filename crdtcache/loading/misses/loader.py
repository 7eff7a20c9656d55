"""Looks a key up, and loads it if it is missing or due for a refresh.

Most misses are uncontended: no other caller or node has the key or is loading it, and no transaction or tag is
involved. They take a short path, which only runs the function and stores its result. All others become a `Miss`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable, Sequence
from functools import partial
from math import inf
from typing import Any

from crdtcache.config.times_and_sizes import MISSING
from crdtcache.loading.misses.cluster_single_flight import SLOW_S
from crdtcache.loading.misses.miss import Miss
from crdtcache.loading.misses.regional_keys import regional_keys
from crdtcache.loading.misses.run_and_store import Execution, Source, arguments_of
from crdtcache.loading.results import Load, store, store_natively
from crdtcache.loading.routes.side_effects import probes_of
from crdtcache.loading.runs import Run, inherit, results_read
from crdtcache.loading.single_flight import Flights
from crdtcache.loading.transactions.tracking import current, unseen
from crdtcache.process.request_scope import RequestScope
from crdtcache.process.steps import await_, block


class Loader(Source):
    """Looks up and loads the values of a cached function, a namespace or `get_or_set`.

    Exceptions of the user's function reach the caller.
    """

    __slots__ = ()

    def get(self, key: Hashable, produce: Callable[[], Any], tags: Sequence[str] = ()) -> Any:
        """The value of `key`, else what `produce` returns, run once for all callers that miss it meanwhile."""
        if RequestScope.notes_results:
            value, is_hit = self.look_up(key)
        else:  # the same with fewer calls
            value = self.cache.mapping.get(key, MISSING)
            is_hit = self.is_hit(key, value)
        return value if is_hit else self.load(key, produce, value, tags)

    async def aget(self, key: Hashable, produce: Callable[[], Awaitable[Any]], tags: Sequence[str] = ()) -> Any:
        """As `get`, in trio or asyncio."""
        value, is_hit = await self.alook_up(key)
        return value if is_hit else await self.aload(key, produce, value, tags)

    def alook_up(self, key: Hashable) -> Awaitable[tuple[Any, bool]]:
        """Look `key` up without blocking the event loop. Gives its value or MISSING, and whether that is a hit.

        Both are computed in one `aread`, because `is_hit` may read the entry again, and a follower must still have it.
        """
        return self.cache.aread(key, partial(self.look_up, key))

    def load(self, key: Hashable, produce: Callable[[], Any], found: object, tags: Sequence[str] = ()) -> Any:
        """Load `key` after a lookup that was no plain hit. `found` is the value that the lookup gave, or MISSING."""
        load = Load(key, tags)
        if found is MISSING and (run := self._begin_uncontended(load, produce, plain=True)) is not None:
            try:
                run.block()
            finally:
                unusual = self._end_uncontended(load, produce, run)
            return load.value if unusual is None else unusual.result()
        call = Miss(self, [load], produce, plain=True)
        block(call.steps([found]))
        return call.result()

    async def aload(
        self, key: Hashable, produce: Callable[[], Awaitable[Any]], found: object, tags: Sequence[str] = ()
    ) -> Any:
        """As `load`, in trio or asyncio."""
        load = Load(key, tags)
        if found is MISSING and (run := self._begin_uncontended(load, produce, plain=False)) is not None:
            unusual = await self._arun_uncontended(load, produce, run)
            return load.value if unusual is None else unusual.result()
        call = Miss(self, [load], produce, plain=False)
        await await_(call.steps([found]))
        return call.result()

    async def _arun_uncontended(self, load: Load, produce: Callable[[], Any], run: Run) -> Execution | None:
        """Await `run`, and then the entries that a follower needs to store its result. It may have dropped them."""
        cache = self.cache
        try:
            await run.await_()
        except BaseException:
            cache.without_waiting(partial(self._end_uncontended, load, produce, run))
            raise
        if not (cache.follows and (run.learned or self.rule.lag_ms or cache.must_prefetch(load.key, load.as_of))):
            return self._end_uncontended(load, produce, run)
        with cache.prefetch([load.key, *(tag_version[0] for tag_version in run.learned or ())]) as prefetch:
            try:
                await prefetch.await_()
            except BaseException:
                self._end_flight(load)
                raise
            return self._end_uncontended(load, produce, run)

    def _begin_uncontended(self, load: Load, produce: Callable[[], Any], *, plain: bool) -> Run | None:
        """Begin the short path for a miss that needs no coordination, and return its run.

        Returns None if the miss needs a full `Miss`. Otherwise the caller must call `_end_uncontended` after the run.
        """
        cache, rule, key = self.cache, self.rule, load.key
        self.check_place()
        pace = self.pace_of(produce)
        if rule.is_page or load.tags or pace.took_s >= SLOW_S or rule.region is not None or not rule.single_flight:
            return None
        arguments = arguments_of(produce)
        if cache.interrupts() or Flights.interrupts() or current(arguments):
            return None
        if probes_of(produce, arguments, self.key_of) or self.answers_head():  # a route, whose result a `Miss` checks
            return None
        if self.key_of is None and cache.is_unsettled():  # the key may have a value that is still on its way
            return None
        if (flight := self.flights.lead(key, load, None, plain=plain)) is None:
            return None
        if (began := cache.begin_if_unknown(key)) is None:
            self.flights.end(key, flight)
            return None
        self.misses += 1
        load.flight, load.leads, load.as_of = flight, True, began[0]
        flight.as_of, flight.tag_versions = began[0], ()
        flight.releases_at = flight.began_s + pace.hung_after_s
        return Run(cache, rule.name, produce, [flight], began[1], flight.began_s)

    def _end_uncontended(self, load: Load, produce: Callable[[], Any], run: Run) -> Execution | None:
        """Store the result of `run`, and end its flight.

        If the run has failed, or involves tags, a `source_lag` or a transaction, an `Execution` handles the outcome and
        is returned.
        """
        try:
            self.note_run(load, run, self.pace_of(produce))
            is_plain = not run.learned and run.until_ms == inf and not self.rule.lag_ms
            if run.has_returned and is_plain and not (unseen.blocks or current()):
                self.note_return()
                load.value, run.result = run.result, None
                self.pace.outages.succeeded(load.key)
                # A page needs the version of the result, which the C code does not tell.
                if results_read(self.cache) is not None or not store_natively(self.cache, self.rule, load):
                    store(self.cache, self.rule, load, run.began[0])
                return None
            execution = Execution(self, [load], produce)
            execution.finish(execution.loads, run, ())
            inherit(self.cache, load.tag_versions, load.until_ms)
            return execution
        finally:
            self._end_flight(load)
            self.note_loads((load,))

    def _end_flight(self, load: Load) -> None:
        if load.flight is not None:
            self.flights.end(load.key, load.flight)

    def present_keys(self, below: str) -> list[Any]:
        """The keys with the prefix `below` that have values. Regional values are listed by their plain keys."""
        return self.cache.reader.keys_below(below) if self.rule.region is None else [*regional_keys(self.cache, below)]

    def known_keys(self, below: str = "") -> list[Any]:
        """All keys that have an entry or are being loaded.

        A clear must also delete the latter, so that the running loads do not store outdated results.

        `below`: as in `Reader.known_keys`.
        """
        return list(dict.fromkeys([*self.cache.reader.known_keys(below), *self.flights.keys()]))
