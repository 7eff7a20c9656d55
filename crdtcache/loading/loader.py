"""Gives callers the values that they have missed: from another caller, from another node, or by running the function.

The first caller that misses a key runs the function, in its own thread or task, and the others wait for it
(`single_flight`, `other_nodes`). A caller in a transaction that has written runs it for itself alone (`transactions`).

In the last `stale_ms` of its time a loaded value is stale. The first caller that finds it so runs the function again.
The other callers are given the stale value, and so is the first if the function fails (`outages`), unless the failure
has broken its transaction (`failures`).

Decision: a renewal is the caller's own run, unless the function has `refresh_ahead` or `soft_timeout`. In the
`background` a user's code runs without the caller's transaction and cancellation.
"""

from __future__ import annotations

import copy
import functools
from collections.abc import Awaitable, Callable, Hashable, Sequence
from math import inf
from typing import Any

from crdtcache.cache.loads import Loads
from crdtcache.cache.tags import VOID
from crdtcache.config.units import MISSING
from crdtcache.core.clock import stamp_ms
from crdtcache.loading import other_nodes
from crdtcache.loading.background import is_connection
from crdtcache.loading.django_transactions import follow_django
from crdtcache.loading.failures import Failures, has_broken
from crdtcache.loading.keys import Call as Arguments
from crdtcache.loading.keys import KeyOf
from crdtcache.loading.other_nodes import SLOW_S, Pace
from crdtcache.loading.outages import is_outage
from crdtcache.loading.results import Load, Rule, forgiven, invalidate, store
from crdtcache.loading.single_flight import Flight, Flights, Joining
from crdtcache.loading.steps import Run, Steps, await_, block, inherit, inside, running
from crdtcache.loading.transactions import Transaction, current, has_changed, is_changing, still_open, unseen
from crdtcache.process.loops import event_loop
from crdtcache.process.wait import now
from crdtcache.values.tagged import Marks

__all__ = ["Call", "Loader"]


class Loader:
    """Gives the values of one function, or of one place that loads. Its calls raise what the function raises."""

    __slots__ = ("cache", "flights", "hits", "key_of", "misses", "needs_caller", "pace", "renews", "rule")

    def __init__(self, cache: Loads, flights: Flights, rule: Rule, pace: Pace | None = None) -> None:
        self.cache = cache
        self.flights = flights
        self.rule = rule
        self.pace = pace or Pace(one_source=True)
        #: Whether a value that is found may be due for a renewal.
        self.renews = bool(rule.stale_ms or rule.refresh_ahead)
        self.hits = self.misses = 0
        #: Makes the keys of a cached function.
        self.key_of: KeyOf | None = None
        #: Whether a renewal in the background has found that these keys depend on the caller's thread.
        self.needs_caller = False
        follow_django()

    def get(self, key: Hashable, produce: Callable[[], Any], tags: Sequence[str] = ()) -> Any:
        """The value of `key`, else what `produce` returns, run once for all callers that miss it meanwhile."""
        value = self.cache.mapping.get(key, MISSING)
        return value if self.is_hit(key, value) else self.load(key, produce, value, tags)

    async def aget(self, key: Hashable, produce: Callable[[], Awaitable[Any]], tags: Sequence[str] = ()) -> Any:
        """As `get`, in trio or asyncio."""
        value = self.cache.mapping.get(key, MISSING)
        return value if self.is_hit(key, value) else await self.aload(key, produce, value, tags)

    def is_hit(self, key: Hashable, value: object) -> bool:
        """Whether `value`, which a lookup of `key` has just returned, is a hit that needs nothing more. Counts it."""
        if value is MISSING or (self.renews and self.is_due(key)) or inside.get() or is_changing():
            return False
        self.hits += 1
        return True

    def is_due(self, key: Hashable) -> bool:
        """Whether the value of `key`, which was found just now, should be renewed."""
        return not self.cache.is_fresh(key, self.rule.stale_ms, self.rule.refresh_ahead or 1.0)

    def load(self, key: Hashable, produce: Callable[[], Any], found: object, tags: Sequence[str] = ()) -> Any:
        """As `get`, after a lookup that has `found` this value, or MISSING."""
        call = Call(self, [Load(key, tags)], produce, plain=True)
        if found is MISSING and (run := call.begin_short()) is not None:
            try:
                run.block()
            finally:
                call.end_short(run)
        else:
            block(call.steps([found]))
        return call.result()

    async def aload(
        self, key: Hashable, produce: Callable[[], Awaitable[Any]], found: object, tags: Sequence[str] = ()
    ) -> Any:
        """As `load`, in trio or asyncio."""
        call = Call(self, [Load(key, tags)], produce, plain=False)
        if found is MISSING and (run := call.begin_short()) is not None:
            try:
                await run.await_()
            finally:
                call.end_short(run)
        else:
            await await_(call.steps([found]))
        return call.result()

    def present_keys(self, below: str) -> list[Any]:
        """As `Reader.keys_below`. Regional values are found by their guards, and named by the plain keys of these."""
        reader, stored_key = self.cache.reader, self.rule.stored_key
        if self.rule.home is None:
            return reader.keys_below(below)
        return [key for key in reader.known_keys(below) if stored_key(key) in self.cache.mapping]

    def known_keys(self, below: str = "") -> list[Any]:
        """All keys that are here or being loaded: if they are cleared now, what is being loaded is old by then.

        `below`: as in `Reader.known_keys`.
        """
        return list(dict.fromkeys([*self.cache.reader.known_keys(below), *self.flights.keys()]))


class Call:
    """One caller's way to the values of `loads`. `produce` runs the function. `plain`: that is no coroutine function.

    A call has one load, unless a subclass says in `bind`, `split`, `calls` and `result` how a run gives several values.
    """

    #: For how long a load waits at most until the nodes of this region have acknowledged its announcement.
    near_s = 0.0
    _error: Exception | None = None
    _is_detached = False

    def __init__(self, loader: Loader, loads: list[Load], produce: Callable[[], Any], *, plain: bool) -> None:
        self.loads = loads
        self.produce = produce
        self._loader = loader
        self._cache = loader.cache
        self._plain = plain

    def bind(self, loads: list[Load]) -> Callable[[], Any]:  # noqa: ARG002
        """The run of the function for `loads`."""
        return self.produce

    def split(self, result: Any, loads: list[Load]) -> Sequence[Any]:  # noqa: ARG002
        """The value for each of `loads` in the result of that run."""
        return (result,)

    def calls(self, produce: functools.partial[Any]) -> list[Arguments]:
        """The arguments from which each key is made."""
        return [(produce.args, produce.keywords)]

    def result(self) -> Any:
        """The caller's result, after all steps."""
        if self._error is not None:
            self.raise_error()
        return self.loads[0].value

    def raise_error(self) -> None:
        """Raise the exception of the function, if the caller is to get one."""
        try:
            if self._error is not None:
                raise self._error
        finally:
            self._error = None  # its traceback refers to this call

    def steps(self, found: Sequence[object] | None) -> Steps:
        """Give each load its value. `found`: what a lookup of each key has returned; None for a refresh."""
        loader, transactions = self._loader, current(self._arguments())
        try:
            if found is None:
                yield from self._refresh(transactions)
                return
            loads = []
            for load, value in zip(self.loads, found, strict=False):
                if self._needs_load(load, value, transactions):
                    loads.append(load)
            if loader.rule.soft_timeout_s is not None and loads and all(map(self._may_detach, loads)):
                yield from self._detach(loads, loader.rule.soft_timeout_s)
                loads = [load for load in loads if load.value is MISSING]
            while loads and self._error is None:
                own, joined = self._board(loads)
                if own:
                    yield from self._lead(own)
                for load in joined:
                    yield from self._join(load)
                loads = joined and [load for load in joined if load.value is MISSING]
        except GeneratorExit:  # cancelled, as by the caller's deadline: the next caller would wait as long
            for load in self.loads:
                if load.old is not MISSING and load.value is MISSING and (load.leads or load.as_of):
                    loader.pace.outages.failed(load.key, self._cache.latest(load.key), self._cache.now_ms())
            raise
        finally:
            for load in self.loads:
                self._release(load)
                if load.old is not MISSING:
                    loader.pace.outages.tried(load.key)
                if load.marks:
                    inherit(self._cache, load.marks)

    def begin_short(self) -> Run | None:
        """In the place of `steps`, if they would only run the function: that run, which `end_short` must follow.

        That is so for a quick function without tags, outside of transactions, if nobody has the key or is loading it.
        """
        loader, cache, load = self._loader, self._cache, self.loads[0]
        rule = loader.rule
        if load.tags or loader.pace.took_s >= SLOW_S or rule.home is not None or not rule.single_flight:
            return None
        if cache.interrupts() or Flights.interrupts() or current(self._arguments()):
            return None
        if (flight := loader.flights.lead(load.key, load, None, plain=self._plain)) is None:
            return None
        if not cache.is_unknown(load.key):
            loader.flights.end(load.key, flight)
            return None
        loader.misses += 1
        load.flight, load.leads = flight, True
        load.as_of = cache.began(load.key)
        flight.as_of, flight.marks = load.as_of, ()
        return Run(cache, rule.name, self.produce, [flight])

    def end_short(self, run: Run) -> None:
        """Take the outcome of `run`, unless it was cancelled."""
        loader, load = self._loader, self.loads[0]
        try:
            loader.pace.note(now() - run.began_s)
            if not run.has_returned or run.learned or unseen.blocks or current():
                self._finish(self.loads, run, ())
                inherit(self._cache, load.marks)
            else:
                load.value, run.result = run.result, None
                loader.pace.outages.succeeded(load.key)
                store(self._cache, loader.rule, load, run.began[0])
        finally:
            self._release(load)

    def _arguments(self) -> tuple[object, ...]:
        """The arguments of a call of a cached function."""
        produce = self.produce
        return (*produce.args, *produce.keywords.values()) if isinstance(produce, functools.partial) else ()

    # ---- what is here ------------------------------------------------------------------------------------------------

    def _needs_load(self, load: Load, found: object, transactions: tuple[Transaction, ...]) -> bool:
        """Sort out the hits, and the old values whose source is in a pause."""
        loader, cache, key = self._loader, self._cache, load.key
        if found is not MISSING or not cache.is_unknown(key):
            self._look(load, found)
        if transactions:
            tags = [*cache.forms.guards(key, load.tags), *(mark[0] for mark in load.marks or load.old_marks)]
            if has_changed(cache, (key, loader, *tags)):
                load.value = load.old = MISSING
                load.marks, load.is_stale, load.is_early = (), False, False
            load.is_private = load.value is MISSING and self._is_private([key, *tags], transactions)
        if found is not MISSING and (load.value is not MISSING or load.is_early):
            loader.hits += 1
        elif not self._is_detached:
            loader.misses += 1
        return load.value is MISSING and (load.old is MISSING or self._is_detached or self._may_try(load))

    def _may_try(self, load: Load) -> bool:
        """Whether the source shall be asked for a key with an old value. If not, that value is served."""
        if self._loader.pace.outages.may_try(load.key, self._cache.latest(load.key), self._cache.now_ms()):
            return True
        load.serve_old()
        return False

    def _look(self, load: Load, found: object = MISSING) -> None:
        """Give `load` the value that is here now: as its value if that is fresh, and else as its old one."""
        loader, cache = self._loader, self._cache
        value, marks, is_valid = cache.value_with_marks(load.key, found)
        if is_valid and not (loader.renews and loader.is_due(load.key)):
            load.value, load.marks = value, marks
            return
        load.old, load.old_marks, load.is_stale = value, marks, is_valid
        load.is_early = is_valid and bool(loader.rule.refresh_ahead) and cache.is_fresh(load.key, loader.rule.stale_ms)

    def _is_private(self, keys: Sequence[Hashable], transactions: tuple[Transaction, ...]) -> bool:
        """Whether the caller may read rows that are not committed, or a snapshot from before a change of `keys`."""
        if any(each.is_dirty() for each in transactions):
            return True
        began = [each.began_s for each in transactions if each.began_s is not None]
        if not (began and keys):
            return False
        latest = max(map(self._cache.latest, keys))
        return stamp_ms(latest) >= self._cache.now_ms() - int(1_000 * (now() - min(began))) - 1

    # ---- other callers -----------------------------------------------------------------------------------------------

    def _may_wait(self) -> bool:
        """A signal handler or finalizer may not wait if its thread holds a lock: the others need it to go on."""
        return not (self._cache.interrupts() or Flights.interrupts())

    def _board(self, loads: list[Load]) -> tuple[list[Load], list[Load]]:
        """The loads for which this caller runs the function, and those for which it waits for another one."""
        flights, own, joined, may_wait = self._loader.flights, [], [], self._may_wait()
        for load in loads:
            if (
                load.is_alone
                or load.is_private
                or not (may_wait and (self._loader.rule.single_flight or load.is_stale))
            ):
                own.append(load)
                continue
            load.flight = flights.lead(load.key, load, None, plain=self._plain)
            while load.flight is None and not self._joins(load, flight := flights.find(load.key)):
                load.flight = flights.lead(load.key, load, flight, plain=self._plain)
            if load.flight is not None:
                load.leads = True
                own.append(load)
            elif load.is_stale:
                load.serve_old()  # another caller is renewing it
            else:
                load.flight = flight
                joined.append(load)
        return own, joined

    def _joins(self, load: Load, flight: Flight | None) -> bool:
        """A caller that comes after the invalidation of the key or of a tag joins no flight from before it."""
        if flight is None or self._cache.latest(load.key) > flight.as_of:
            return False
        load.joined_s = load.joined_s or now()
        tags = self._cache.forms.guards(load.key, load.tags)
        return flight.marks is None or flight.marks == self._cache.marks_now(tags)

    def _join(self, load: Load) -> Steps:
        """Wait for another caller. If `load` has no value afterwards, it takes another turn."""
        flight, cache = load.flight, self._cache
        if flight is None or self._error is not None:
            return
        yield Joining(flight)
        if not flight.ended:
            load.is_alone = True
            return
        load.flight = None
        if not flight.shared:
            load.is_alone = True
        elif flight.read is not None:
            # Which tags the run would learn was unknown when this caller joined, perhaps after their invalidation.
            if flight.began_s > load.joined_s or all(cache.reader.accepts(*mark) for mark in flight.learned):
                load.value, load.marks = flight.read(), (*(flight.marks or ()), *flight.learned)
        elif (error := flight.error()) is None:
            self._look(load)
            if load.value is MISSING and load.old is not MISSING:
                self._may_try(load)
        elif load.old is not MISSING and is_outage(error, self._loader.rule.stale_on):
            load.serve_old()
        else:
            self._error, load.marks = error, (*(flight.marks or ()), *flight.learned)

    def _release(self, load: Load, error: Exception | None = None) -> None:
        """Let the callers go on that wait for `load`, here and on other nodes."""
        try:
            if load.announced is not None:
                other_nodes.withdraw(self._cache, load)
        finally:
            flight, load.flight = load.flight, None
            if flight is not None and (load.leads or flight.read is not None):
                self._loader.flights.end(load.key, flight, error)

    # ---- other nodes -------------------------------------------------------------------------------------------------

    def _lead(self, loads: list[Load]) -> Steps:
        """Run the function for `loads`, but for those whose value comes from elsewhere."""
        cache, name, took_s = self._cache, self._loader.rule.name, self._loader.pace.took_s
        may_wait = self._may_wait() and not (self._plain and event_loop() is not None)
        loads = self._still_needed(loads)
        shared = [load for load in loads if not load.is_private]
        if may_wait and (yield from other_nodes.fetch(cache, name, shared, took_s)):
            loads = self._still_needed(loads)
        theirs: set[Load] = set()
        # A renewal is announced even if the function is usually quick: nobody waits for it, and today it may hang.
        is_slow = took_s >= SLOW_S or self._is_detached
        if is_slow or any(load.is_stale for load in loads):
            joins = is_slow and may_wait and not any(run.flights for run in running())
            announced = [load for load in loads if load.leads and (joins or load.is_stale)]
            pauses = (self._pause_s(loads), self.near_s) if may_wait and is_slow else (0.0, 0.0)
            yield from other_nodes.announce(cache, self._loader.rule, announced, *pauses)
            # In this order: a node stores its result before it withdraws its announcement.
            theirs = {load for load in loads if other_nodes.is_loaded_elsewhere(cache, load)}
            loads = self._still_needed(loads)
        if own := [load for load in loads if load not in theirs]:
            yield from self._run(own)  # before any wait, because the other nodes may wait for these
        for load in theirs.intersection(loads):
            if load.is_stale:
                load.serve_old()
                self._release(load)
        if self._error is None and (loads := [load for load in loads if load.value is MISSING]):
            yield from other_nodes.await_loads(cache, name, loads, took_s)
            if loads := self._still_needed(loads):
                yield from self._run(loads)

    def _pause_s(self, loads: list[Load]) -> float:
        """For how long the acks of all nodes are worth waiting for. A renewal ahead of time has half of its slack."""
        took_s = self._loader.pace.took_s
        if not (self._is_detached and loads[0].is_early):
            return took_s / 10
        fresh_s = self._cache.left_s(loads[0].key) - self._loader.rule.stale_ms / 1_000
        return max(took_s / 10, (fresh_s - took_s) / 2)

    def _still_needed(self, loads: list[Load]) -> list[Load]:
        """Those of `loads` whose value has not arrived since the caller missed it."""
        for load in loads:
            if not (load.is_private or self._cache.is_unknown(load.key)):
                self._look(load)
                if load.value is not MISSING:
                    self._release(load)
        return [load for load in loads if load.value is MISSING]

    # ---- the function ------------------------------------------------------------------------------------------------

    def _refresh(self, transactions: tuple[Transaction, ...]) -> Steps:
        """Inside a transaction that has written, the results are not stored. So the old ones are invalidated."""
        for load in self.loads:
            if any(each.is_dirty() for each in transactions):
                invalidate(self._cache, load.key)
            load.old_marks = self._cache.reader.marks_in(self._cache.reader.shown(load.key))
        if self.loads:
            yield from self._run(self.loads)

    def _run(self, loads: list[Load]) -> Steps:
        """Run the function once for `loads`, and store what it returns."""
        loader, cache, transactions = self._loader, self._cache, still_open()
        expected = [mark for load in loads for mark in self._begin(load, transactions)]
        run = Run(cache, loader.rule.name, self.bind(loads), [load.flight for load in loads if load.leads])
        run.expected = tuple(expected)
        if any(load.old is not MISSING for load in loads):
            run.failures = Failures(self._arguments())
        try:
            yield run
        finally:
            loader.pace.note(now() - run.began_s)
        self._finish(loads, run, transactions)

    def _finish(self, loads: list[Load], run: Run, transactions: tuple[Transaction, ...]) -> None:
        """Take the outcome of `run`. `transactions`: those that were open when it began."""
        if run.learned:
            for load in loads:
                load.marks = tuple(dict.fromkeys((*load.marks, *run.learned)))
                if load.flight is not None:
                    load.flight.learned = tuple(run.learned)
        if run.has_returned:
            self._succeed(loads, run)
        elif run.error is not None:
            self._fail(loads, run, run.error, transactions)
        run.result = run.error = run.failures = None

    def _begin(self, load: Load, transactions: tuple[Transaction, ...]) -> Marks:
        """Note the state of the key and its tags. Returns that of the further tags of the former result."""
        cache = self._cache
        tags = cache.forms.guards(load.key, load.tags)
        if transactions and not load.is_private:
            load.is_private = self._is_private([load.key, *tags], transactions)
        load.as_of, load.marks = cache.began(load.key), cache.marks_now(tags, self._lasting_ms()) if tags else ()
        if load.leads and load.flight is not None:
            load.flight.as_of, load.flight.marks = load.as_of, load.marks
        return cache.marks_now([mark[0] for mark in load.old_marks if mark != VOID and mark[0] not in tags])

    def _lasting_ms(self) -> int | None:
        """For how long a regional result will probably be kept; None for ever."""
        rule = self._loader.rule
        if rule.home is None or callable(rule.ttl):
            return 0
        ttl_ms = self._cache.forms.expiry(rule.ttl, None, 0)
        return ttl_ms + rule.stale_ms if ttl_ms else None

    def _succeed(self, loads: list[Load], run: Run) -> None:
        loader, cache, transactions = self._loader, self._cache, current()
        # The function itself may have written.
        is_private = transactions and self._is_private([mark[0] for mark in run.learned or ()], transactions)
        for load, value in zip(loads, self.split(run.result, loads), strict=False):
            load.value = value
            loader.pace.outages.succeeded(load.key)
            if load.is_private or is_private:
                cache.unstored_in_transaction += 1
                if load.flight is not None:
                    load.flight.shared = False
            else:
                unseen.note(cache.mapping.delete, load.key)
                store(cache, loader.rule, load, run.began[0])
                if self._is_detached and loader.is_due(load.key):  # not stored, so each hit would start another run
                    loader.pace.outages.failed(load.key, cache.latest(load.key), cache.now_ms())
            self._release(load)

    def _fail(self, loads: list[Load], run: Run, error: Exception, transactions: tuple[Transaction, ...]) -> None:
        """Serve the old values if the source is down. If it has answered with `error`, they are removed."""
        cache, outages, name = self._cache, self._loader.pace.outages, self._loader.rule.name
        is_down = is_outage(error, self._loader.rule.stale_on)
        for load in loads:
            if load.old is not MISSING and is_down:
                outages.failed(load.key, cache.latest(load.key), cache.now_ms())
            elif load.old is not MISSING:
                outages.succeeded(load.key)
                if cache.latest(load.key) < load.as_of:
                    with forgiven(cache, name):
                        cache.mapping.delete(load.key)
        has_all = is_down and all(load.old is not MISSING for load in loads)
        if has_all and not has_broken(error, run, transactions):
            cache.note_once(f"stale {name}", f"{name} failed, a stale value is served: {error!r}")
        else:
            self._error = error
        for load in loads:
            if self._error is None:
                load.serve_old()
            self._release(load, self._error)

    # ---- in the background -------------------------------------------------------------------------------------------

    def _may_detach(self, load: Load) -> bool:
        return load.is_stale and not self._is_detached

    def _detach(self, loads: list[Load], most_s: float) -> Steps:
        """Renew `loads` in the background, and wait `most_s` for that. Those without a value are left to the caller."""
        cache, name = self._cache, self._loader.rule.name
        if self._loader.needs_caller or any(map(is_connection, self._arguments())):
            why = "its key= depends on the thread" if self._loader.needs_caller else "it gets a connection or session"
            cache.note_once(f"background {name}", f"{name} is not renewed in the background: {why}")
        elif self._may_wait() and self._loader.flights.background.is_open:
            yield from self._renew_apart(loads, most_s)
            return
        for load in loads:
            if load.is_early:
                load.serve_old()

    def _renew_apart(self, loads: list[Load], most_s: float) -> Steps:
        cache, flights, ended = self._cache, self._loader.flights, Flight(None)
        idle = [
            load
            for load in loads
            if flights.find(load.key) is None and not cache.loads_elsewhere(cache.announcement_key(load.key))
        ]
        twin = copy.copy(self)
        twin.loads, twin._is_detached = [Load(load.key, load.tags) for load in idle], True  # noqa: SLF001 - of this class
        steps, keys = twin._apart(), [load.key for load in idle]  # noqa: SLF001
        started = idle and flights.background.start(keys, steps, ended.end, plain=self._plain)
        waits = started and most_s and not all(load.is_early for load in idle)
        if waits:
            ended.releases_at = inf
            yield Joining(ended, most_s)
        for load in loads:
            load.serve_old()
        if waits and ended.ended:
            self._error = twin._error  # noqa: SLF001 - of this class
            for load, renewed in zip(idle, twin.loads, strict=True):
                if renewed.value is not MISSING:
                    load.value, load.marks = renewed.value, renewed.marks

    def _apart(self) -> Steps:
        """The steps in the background. If a key is another one there, the value depends on the caller's thread too."""
        if self._has_same_keys():
            yield from self.steps([MISSING] * len(self.loads))
        else:
            self._loader.needs_caller = True

    def _has_same_keys(self) -> bool:
        key_of, produce = self._loader.key_of, self.produce
        if key_of is None or key_of.repeats or not isinstance(produce, functools.partial):
            return True
        try:
            keys = {self._loader.rule.stored_key(key_of(*call)) for call in self.calls(produce)}
        except Exception:  # noqa: BLE001 - a variable of the caller's thread is missing
            return False
        return keys >= {load.key for load in self.loads}
