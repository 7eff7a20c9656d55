"""The calls of a node that wait for other nodes, each as a wait that a thread or a task can step."""

from __future__ import annotations

from collections.abc import Callable, Generator
from functools import partial
from math import inf
from typing import Any, Final, Protocol, TypeAlias, TypeVar, cast

from crdtcache.cache.loads import Loads
from crdtcache.cache.state import State
from crdtcache.cluster.acks import Reach, Replicated
from crdtcache.cluster.confirmed_add import add_here
from crdtcache.cluster.repair import RepairReport
from crdtcache.cluster.view import Cluster
from crdtcache.config.units import MISSING, Default, Seconds, seconds
from crdtcache.core.entry import Version
from crdtcache.core.table.budget import weight
from crdtcache.followers.protocol.waits import Done, Wait
from crdtcache.process.loops import event_loop, in_thread
from crdtcache.process.spans import span
from crdtcache.process.wait import Waiters, await_until, now, wait_until

__all__ = ["Waiting", "as_version"]

T = TypeVar("T")
D = TypeVar("D")

_Steps: TypeAlias = Generator[tuple[Callable[[], bool], float], None, object]
"""Work that a thread or a task can do. It yields a condition to wait for, with its timeout in seconds."""

_QUIET_S: Final = 5.0  # a call that comes so long after the last one without an answer begins a new outage


class Viewer(Protocol):
    """Has the view of the current role (`runtime.roles`)."""

    cluster: Cluster


class Network(Protocol):
    """Where the driver runs. The members are documented in `runtime.lifecycle.Lifecycle`."""

    @property
    def inside(self) -> bool: ...
    @property
    def mode(self) -> str | None: ...


def as_version(version: Version | str) -> Version:
    """`version`, or the one that this text stands for. Raises ValueError."""
    return Version.parse(version) if isinstance(version, str) else version


class Waiting:
    """The waits of one node."""

    def __init__(self, state: State, loads: Loads, lifecycle: Network, viewer: Viewer, waiters: Waiters) -> None:
        self._state, self._loads, self._forms, self._mapping = state, loads, loads.forms, loads.mapping
        self._lifecycle, self._viewer, self._waiters = lifecycle, viewer, waiters
        self._outage_s = self._doubted_s = -inf  # when calls first and last found no authoritative replica

    def wait(self, wait: Wait[T], timeout: Seconds | None) -> T:
        """The result of `wait`, after at most `timeout`."""
        self._waiters.wait_until(wait.step, seconds(timeout))
        return wait.result()

    async def await_(self, wait: Wait[T], timeout: Seconds | None) -> T:  # noqa: ASYNC109
        """The result of `wait`, after at most `timeout`, in trio or asyncio."""
        await self._waiters.await_until(wait.step, seconds(timeout))
        return wait.result()

    def can_wait(self) -> bool:
        """Whether the network goes on while this thread sleeps."""
        in_its_loop = self._lifecycle.mode == "trio" and self._state.line is None and event_loop() == "trio"
        return not (self._lifecycle.inside or in_its_loop or self._state.interrupts())

    def receipts(
        self, version: Version | str | None, to: Reach, timeout: Seconds | None, *, skip_stalled: bool
    ) -> Wait[Replicated]:
        """Begin the wait of `Node.wait_replicated`."""
        self._state.refuse_interrupt("wait_replicated()")
        self._state.use()
        if not isinstance(version, Version | None) and (version.__class__ is not str or "-" not in version):
            raise ValueError(f"wait_replicated({version!r}): not a version; did you mean to={version!r}?")
        wanted = as_version(version) if version is not None else None
        return self._viewer.cluster.replicated(wanted, to, seconds(timeout), skips=skip_stalled)

    def repairing(self, peer: str | None, timeout: Seconds) -> Wait[RepairReport]:
        """Begin the wait of `Node.repair`."""
        self._state.refuse_interrupt("repair()")
        self._state.use()
        return self._viewer.cluster.repair(peer, seconds(timeout))

    def wait_region(self, patience_s: float) -> None:
        """Wait for the acks of the region, and skip stalled nodes. It may block an event loop."""
        if self.can_wait():
            self.wait(self.receipts(None, "region", patience_s, skip_stalled=True), patience_s)

    def write_confirmed(self, write: Callable[[], D], patience_s: float) -> D:
        """Call `write`, and then `wait_region`. The changes and the request for acks travel in one frame."""
        try:
            result = self._waiters.hold(write)
            self.wait_region(patience_s)
            return result
        finally:
            self._send_held()

    def _send_held(self) -> None:
        """Send the writes that `Waiters.hold` deferred. A wait that failed, or had nobody to ask, has not sent them."""
        if self._waiters.unsent and (driver := self._state.driver) is not None and not self._state.interrupts():
            driver.flush()

    def elect(
        self,
        key: Any,
        value: object,
        ttl: Seconds | Default | None,
        patience_s: float | None,
        *,
        counter: bool,
        pin: bool = True,
    ) -> bool:
        """Run an `add`, confirmed unless `patience_s` is None. It blocks an event loop, as a sync Redis client does."""
        if patience_s is not None and not self.can_wait():
            if self._state.line is not None or not self._viewer.cluster.is_authoritative():
                self._state.refuse_interrupt("add()")
                return False
            patience_s = None
        if patience_s is not None and not self._has_word():
            wait_until(lambda: self._has_word() or self._outage() >= patience_s, patience_s)
        begin = partial(self.begin_add, key, value, ttl, patience_s, counter=counter, pin=pin)
        try:
            return self.wait(self._waiters.hold(begin), patience_s or 0)
        finally:
            self._send_held()

    def begin_add(
        self,
        key: Any,
        value: object,
        ttl: Seconds | Default | None,
        patience_s: float | None,
        *,
        counter: bool,
        pin: bool = True,
    ) -> Wait[bool]:
        """Begin an `add`, which is confirmed unless `patience_s` is None. Without `pin`, the value may be evicted."""
        if counter and value.__class__ is not int:
            raise TypeError(f"add({key!r}, {value!r}, counter=True): a whole number is needed")
        self._state.refuse_interrupt("add()")
        own, stored = self._forms.as_key(key), cast("int", value) if counter else self._forms.encoded(value, key=key)
        expires = self._forms.expiry(ttl, None, self._state.wall_ms())
        if self._state.recall(own) is not None or self._state.disabled:
            return Done(False)
        if patience_s is None:
            if not counter and not (self._has_word() and self._has_entry(key)):  # as a lock of an adapter without waits
                return Done(False)
            pin = pin and not counter and self._state.inquire("admits_pin", own, weight(stored)) is not False
            added = self._state.change(
                lambda at: add_here(self._state.backend, own, stored, expires, at, counter=counter, pin=pin), False
            )
            wait: Wait[bool] = Done(added)
        else:
            wait = self._viewer.cluster.elect(own, stored, expires, patience_s, counter=counter, pin=pin)
        self._state.writes += not isinstance(wait, Done) or wait.result()
        return wait

    async def aelect(
        self,
        key: Any,
        value: object,
        ttl: Seconds | Default | None,
        patience_s: float | None,
        *,
        counter: bool,
        pin: bool = True,
    ) -> bool:
        """Run an `add`, confirmed unless `patience_s` is None, in trio or asyncio."""
        if patience_s is not None and not self._has_word():
            await await_until(lambda: self._has_word() or self._outage() >= patience_s, patience_s)
        begin = partial(self.begin_add, key, value, ttl, patience_s, counter=counter, pin=pin)
        may_block = self._state.saved is not None or self._state.line is not None
        return await self.await_(await in_thread(begin) if may_block else begin(), patience_s or 0)

    # ---- lookups ---------------------------------------------------------------------------------------------------

    def is_behind(self) -> bool:
        """Whether local entries may be stale, because the process was paused."""
        return self._viewer.cluster.is_behind()

    def is_settled(self) -> bool:
        """Whether a key that was not found is really missing."""
        return self._viewer.cluster.is_settled()

    def catch_up(self, timeout: Seconds) -> float:
        """Wait until the node is not behind. Returns the seconds that are left of `timeout`."""
        end = now() + seconds(timeout)
        if self.can_wait():
            wait_until(lambda: not self.is_behind(), seconds(timeout))
        return max(0.0, end - now())

    async def acatch_up(self, timeout: Seconds) -> float:  # noqa: ASYNC109
        """Wait in trio or asyncio until the node is not behind. Returns the seconds that are left of `timeout`."""
        end = now() + seconds(timeout)
        await await_until(lambda: not self.is_behind(), seconds(timeout))
        return max(0.0, end - now())

    def _has_word(self) -> bool:
        """Whether a lock or a session may rely on what lookups find."""
        self._state.use()
        return self._is_sure(strict=True)

    def _is_sure(self, *, strict: bool) -> bool:
        """Whether a lookup now distinguishes a missing key from an unknown one. If not, an outage begins or goes on."""
        cluster, line = self._viewer.cluster, self._state.line
        if strict:
            sure = cluster.is_authoritative()
        else:
            sure = self.is_settled() and not (line is not None and line.running and line.is_stalled())
        if sure and strict:
            self._doubted_s = -inf
        elif not sure:
            at_s = now()
            self._outage_s, self._doubted_s = at_s if at_s - self._doubted_s > _QUIET_S else self._outage_s, at_s
        return sure

    def _outage(self) -> float:
        """For how many seconds calls have found no authoritative replica. Each gives up when that exceeds its timeout.

        So an outage delays the requests of its first seconds, not each one.
        """
        return now() - self._outage_s

    def _has_entry(self, key: Any) -> bool:
        """Whether this process has the state of `key`. A follower has it once the upstream has answered."""
        state = self._state
        with state.lock:
            line = state.line
            if line is None or not line.running or state.disabled:
                return True
            return line.follower.holds(self._forms.as_key(key), state.wall_ms())

    def fetch_missing(
        self, key: Any, default: object, timeout: Seconds, *, strict: bool = False, far_s: float = inf
    ) -> object:
        """The rest of `fetch`, after `get` has found nothing.

        `strict` does the whole lookup, for a session: without an answer it raises TimeoutError, and reports no miss.
        `far_s` is how long it waits for another region; 0 stays in its own.
        """
        steps = self._fetch(key, default, seconds(timeout), far_s, strict=strict)
        try:
            while True:
                wait_until(*next(steps))
        except StopIteration as done:
            return done.value
        finally:
            steps.close()

    async def afetch_missing(
        self,
        key: Any,
        default: object,
        timeout: Seconds,  # noqa: ASYNC109
        *,
        strict: bool = False,
        far_s: float = inf,
    ) -> object:
        """The rest of `afetch` after a miss. See `fetch_missing`."""
        steps = self._fetch(key, default, seconds(timeout), far_s, strict=strict)
        try:
            while True:
                await await_until(*next(steps))
        except StopIteration as done:
            return done.value
        finally:
            steps.close()

    def _fetch(self, key: Any, default: object, timeout_s: float, far_s: float, *, strict: bool) -> _Steps:
        end_s, is_sure, looks = now() + timeout_s, partial(self._is_sure, strict=strict), strict

        def gives_up() -> bool:
            return now() >= end_s or (not is_sure() and self._outage() >= timeout_s and (strict or self.is_settled()))

        while True:
            if not is_sure():
                yield lambda: is_sure() or gives_up(), end_s - now()
                if strict and not is_sure():
                    if gives_up():
                        break
                    continue  # the replica has answered only for a moment
                looks = True
            if looks and (value := self._mapping.get(key, MISSING)) is not MISSING:
                return value
            if self._loads.begin_fetch(key, far_s):
                with span("fetch"):
                    yield lambda: not self._loads.is_fetching(key, far_s) or gives_up(), end_s - now()
            known = is_sure() and self._has_entry(key) and not self._loads.is_fetching(key, far_s)
            if (value := self._mapping.peek(key, MISSING)) is not MISSING:  # also if it came by itself a moment ago
                return value
            if known and is_sure() and self._has_entry(key):
                return default
            if gives_up():
                break
            looks = False
            yield bool, 0.001
        if strict:
            raise TimeoutError(
                f"the replica of this node is silent or still being filled; waited up to {timeout_s:g} s"
            )
        return default
