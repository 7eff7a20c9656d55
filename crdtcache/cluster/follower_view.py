"""The cluster as a follower sees it (`view.Cluster`): its upstream does the work, in `replica_view`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cache
from typing import Any, Final, Generic, TypeVar

from crdtcache.cluster.acks import Reach, Replicated, check_reach
from crdtcache.cluster.confirmed_add import add_here
from crdtcache.cluster.repair import RepairReport
from crdtcache.cluster.replica_view import Changer
from crdtcache.cluster.view import Cluster, Trace
from crdtcache.core.clock import NEVER
from crdtcache.core.entry import Key, Value, Version
from crdtcache.core.map.keys import text_of
from crdtcache.core.report import Peer, peer_of
from crdtcache.errors import JoinRefused
from crdtcache.followers.connection import Connection
from crdtcache.followers.protocol.messages import portable_value
from crdtcache.followers.protocol.waits import Done, Until, Wait
from crdtcache.network.state import Run
from crdtcache.process.wait import now

__all__ = ["FollowerView"]

T = TypeVar("T")

_TAKEOVER_S: Final = 3.0  # by then, another replica has taken over from one that has ended
_UNDO_NS: Final = 60_000_000_000  # how long a late reply to an `add` is still expected
_FILL_S: Final = 10.0  # the longest that lookups wait for the new replica to bootstrap


class FollowerView:
    """A follower's view. If this process becomes a replica, `successor` is set, and open waits continue there."""

    def __init__(self, line: Connection, run: Run, change: Changer) -> None:
        self.successor: Cluster | None = None
        self.was_ready = False
        #: Whether the upstream is the replica process of this host.
        self.follows_process = False
        self.line, self.lock, self.clock = line, line.lock, line.clock
        self._run, self._change = run, change
        self._unsure_s: float | None = None  # since when it has had no current, ready upstream
        self._began_s = now()

    def peers(self, *, fresh: bool = True) -> list[Peer]:
        """The upstream, its peers, and the other followers of its host. Only the upstream is linked."""
        attachment = self.line.attachment
        reply = self.line.inquire("peers") if fresh and attachment.welcomed else None
        peers = [*map(peer_of, reply)] if reply else attachment.peers
        others = [peer for peer in peers if peer.origin != attachment.identity.number]
        if attachment.welcomed:
            return others
        return [peer._replace(connected=False, lag_ms=None) for peer in others]

    def voters(self) -> list[int]:
        """Who may run `scope="one"` handlers: the replicas, while it has one. A deputy stands in for its upstream."""
        attachment = self.line.attachment
        if attachment.host.get("deputy"):
            return [peer.origin for peer in attachment.peers if peer.connected and (peer.address or not peer.indirect)]
        return [] if attachment.welcomed else [self.line.follower.origin]

    def digest(self) -> int:
        """The upstream's digest, after the writes of this process; 0 without an upstream."""
        return int(self.line.inquire("digest") or 0)

    def count(self) -> int:
        """The upstream's number of values; without an upstream, the number cached here."""
        reply = self.line.inquire("count", lists=True)
        return len(self._held("")) if reply is None else int(reply)

    def keys(self) -> list[Key]:
        """The upstream's keys; without an upstream, those cached here."""
        reply = self.line.inquire("keys", "", False, lists=True)
        return self._held("") if reply is None else list(reply)

    def keys_in(self, prefixes: tuple[str, ...]) -> list[Key]:
        """Those of `keys` that begin with one of `prefixes`."""
        reply = self.line.inquire("keys_in", *prefixes, lists=True)
        return self._held(prefixes) if reply is None else list(reply)

    def known_keys(self) -> list[Key] | None:
        """The upstream's keys, with those of evicted values; None without an upstream."""
        reply = self.line.inquire("keys", "", True, lists=True)
        return None if reply is None else list(reply)

    def scan(self, cursor: int, count: int, prefix: str) -> tuple[int, list[Key]]:
        """All replicas have the same cursors, so a scan goes on after a change of upstream."""
        reply = self.line.inquire("scan", cursor, count, prefix, lists=True)
        return (0, self._held(prefix)) if reply is None else (reply[0], list(reply[1]))

    def _held(self, prefixes: str | tuple[str, ...]) -> list[Key]:
        follower = self.line.follower
        with self.lock:
            follower.check_lease(self.clock.reading().wall_ms)
            return [key for key in follower.table.keys() if text_of(key).startswith(prefixes)]  # noqa: SIM118

    def trace(self, key: Key) -> Trace:
        """The state of `key` at the upstream; without one, the entry that is cached here."""
        reply = self.line.inquire("trace", key)
        if reply is None:
            entry = self.line.follower.table.entries.get(key)
            return Trace(entry if entry and entry[0] else None, Version(0, 0), 0, self.peers(fresh=False), 0, None)
        entry, mark, seen, peers, evicted, here = reply[:6]
        return Trace(entry, Version(*mark), seen, [*map(peer_of, peers)], evicted, here)

    def conflicts(self) -> list[tuple[Key, Version, Version]]:
        """The conflicts that the upstream has recorded."""
        return [(key, Version(*kept), Version(*lost)) for key, kept, lost in self.line.inquire("conflicts") or ()]

    def conditions(self) -> list[str]:
        """None: a follower that is full forgets keys, and asks for them again."""
        return []

    # ---- readiness ------------------------------------------------------------------------------------------------

    def _is_fresh(self) -> bool:
        """Whether the upstream has answered since the last keepalive but one."""
        follower = self.line.follower
        tuning = follower.tuning
        left_ms = follower.lease_ms - self.clock.reading().wall_ms
        return follower.lease_ms != NEVER and left_ms > tuning.silent_ms - 3 * tuning.keepalive_ms // 2

    def _is_ready(self) -> bool:
        ready = self.line.running and self._is_fresh() and self.line.attachment.ready
        if ready:
            self.was_ready, self._unsure_s = True, None
        return ready

    def _unsure_for(self) -> float:
        """For how many seconds it has not been ready, counted from the first check that noticed it."""
        since_s = self._unsure_s = self._unsure_s or now()  # another thread may find it ready meanwhile
        return now() - since_s

    def _refusal(self) -> str:
        driver = self._run.driver
        return driver.refusal if driver is not None else ""

    def note_frames(self) -> None:
        """Note that frames have arrived. If it is ready again, reset the time since it lost its upstream."""
        if self._unsure_s is not None:
            self._is_ready()

    def ready(self, min_peers: int | None, coverage: float) -> Wait[bool]:
        """N8: a follower is ready as soon as it is attached to a ready replica."""

        @cache
        def moved() -> Wait[bool]:
            assert self.successor is not None
            return self.successor.ready(min_peers, coverage)

        def is_ready() -> bool:
            if self.successor is not None:
                return False
            enough = sum(peer.connected for peer in self.peers(fresh=False)) >= (min_peers or 0)
            return enough and (self._is_ready() or (min_peers == 0 and not self.line.attachment.welcomed))

        def ends() -> bool:
            return bool(self._refusal()) if self.successor is None else moved().step()

        def otherwise() -> bool:
            if self.successor is not None:
                return moved().result()
            if not (ready := is_ready()) and (refusal := self._refusal()):
                raise JoinRefused(refusal)
            return ready

        return Until(is_ready, ends, otherwise)

    def can_serve(self) -> bool:
        """Whether it is ready, or was and still runs."""
        return self._is_ready() or (self.was_ready and self.line.running)

    def is_filling(self) -> bool:
        """Whether clients of its ports should wait."""
        return (now() - self._began_s < _FILL_S and not self.can_serve()) or not self.is_settled()

    def is_behind(self) -> bool:
        """Whether it has lost touch with its upstream, or a new replica process may show old entries of its disk."""
        if self.successor is not None:
            return self.successor.is_behind()
        if not self.line.running or self._is_ready():
            return False
        return (self.follows_process or not self._is_fresh()) and not self.is_settled()

    def is_settled(self) -> bool:
        """Whether a key that was not found is missing."""
        with self.lock:  # a takeover stops the connection long before it sets the successor
            successor, running = self.successor, self.line.running
        if successor is not None:
            return successor.is_settled()
        if not running or self._is_ready():
            return True
        if not self._is_fresh():
            return self._unsure_for() >= _TAKEOVER_S
        return not self.line.attachment.was_ready or self._unsure_for() >= _FILL_S

    def is_authoritative(self) -> bool:
        """Whether the upstream answers, and reports that it is authoritative."""
        with self.lock:  # as above
            successor, running = self.successor, self.line.running
        if successor is not None:
            return successor.is_authoritative()
        if not running:  # it is a cache of its own process
            return True
        if not self._is_fresh() or self.line.is_stalled():
            return False
        return self.line.attachment.ready or self.line.inquire("authoritative") is True

    # ---- waits ----------------------------------------------------------------------------------------------------

    def replicated(self, version: Version | None, to: Reach, seconds: float, *, skips: bool) -> Wait[Replicated]:
        """Wait for acks of writes. The upstream stores the writes, so it counts as one node.

        The replica process of this host does not: it is lost together with its workers.
        """
        check_reach(to)
        began, follower = now(), self.line.follower
        version = version if version is not None and version.origin != follower.logged.origin else None
        reach = to if not self.follows_process else 2 if to == "one" else to + 1 if isinstance(to, int) else to

        def result(told: Any, _sent: bool) -> Replicated:
            upstream = [peer.name for peer in self.line.attachment.peers[:1]]
            if told is not None:
                ok, acked, missing, _, why = told[:5]
                if reach != to and why.startswith("to="):
                    why = f"to={to}, and only {len(acked) + len(missing)} of the other hosts can be reached"
                return Replicated(ok, [*upstream * (not self.follows_process), *acked], [*missing], now() - began, why)
            why = f"not yet heard from {upstream[0]}" if upstream else "no other node is known to be up"
            why = why if self.line.running else "this node does not run: call start()"
            return Replicated(False, [], upstream, now() - began, why)

        def again(cluster: Cluster) -> Wait[Replicated]:
            return cluster.replicated(version, to, seconds, skips=skips)

        arguments = (version, follower.logged, reach, skips)
        return _Asking(self, "replicated", arguments, seconds, result, again, skips=skips)

    def seen(self, version: Version, seconds: float) -> Wait[bool]:
        """Wait until the upstream has seen `version`. Changes of cached keys arrive before its reply."""
        logged = self.line.follower.logged
        if version.origin == logged.origin and version.stamp <= logged.stamp:
            return Done(True)
        return _Asking(self, "seen", version, seconds, lambda told, _: bool(told), lambda to: to.seen(version, seconds))

    def repair(self, peer: str | None, seconds: float) -> Wait[RepairReport]:
        """Let the upstream run a repair."""
        began = now()

        def result(told: Any, _sent: bool) -> RepairReport:
            return RepairReport(*told[:5]) if told is not None else RepairReport(False, 0, 0, 0, now() - began)

        return _Asking(self, "repair", (peer,), seconds, result, lambda to: to.repair(peer, seconds))

    def elect(
        self, key: Key, value: Value, expires_at: int, seconds: float, *, counter: bool, pin: bool = True
    ) -> Wait[bool]:
        """Run a confirmed add with the upstream as the candidate. Without its reply, the add loses."""
        follower = self.line.follower

        def undo() -> None:
            """Undo a win that comes too late, which would leave a lock that no process holds."""
            reading = self.clock.reading()
            if not counter and not 0 < expires_at <= reading.wall_ms:
                follower.delete(key, reading)

        def result(told: Any, sent: bool) -> bool:
            if told is not None or sent or self._run.driver is not None:
                return bool(told)
            return self._change(
                lambda at: add_here(follower, key, value, expires_at, at, counter=counter, pin=pin), False
            )

        def again(cluster: Cluster) -> Wait[bool]:
            return cluster.elect(key, value, expires_at, seconds, counter=counter, pin=pin)

        arguments = (key, portable_value(value), expires_at, counter if counter or pin else None)
        return _Asking(self, "elect", arguments, seconds, result, again, skips=True, undo=undo)


class _Asking(Generic[T]):
    """A wait that runs on the upstream.

    `result` gets the reply or None, and whether the call was sent. `again` begins the same wait on the successor. With
    `skips`, the wait ends at once while the upstream is stalled. `undo` marks a call with side effects, which is sent
    only once; it reverts the change if the reply is too late.
    """

    def __init__(
        self,
        cluster: FollowerView,
        name: str,
        arguments: Sequence[object],
        seconds: float,
        result: Callable[[Any, bool], T],
        again: Callable[[Cluster], Wait[T]],
        *,
        skips: bool = False,
        undo: Callable[[], None] | None = None,
    ) -> None:
        self._cluster, self._line, self._result, self._again, self._skips = cluster, cluster.line, result, again, skips
        self._next: Wait[T] | None = None
        self._undo = undo
        with cluster.lock:
            self._call = self._line.call(name, arguments, seconds, once=undo is not None)
            if self._is_futile():
                self._line.follower.calls.end(self._call.number)

    def _is_futile(self) -> bool:
        return not self._line.running or (self._skips and self._line.is_stalled())

    def step(self) -> bool:
        self._line.exchange()
        with self._cluster.lock:  # a takeover ends the call and sets the successor in one critical section
            successor, call = self._cluster.successor, self._call
            ended = call.done or self._is_futile()
        if self._next is None and successor is not None and call.result is None and not call.error:
            self._next = self._again(successor)
        return self._next.step() if self._next is not None else ended

    def result(self) -> T:
        if not self.step() and self._next is None:
            self._line.await_last(self._call)
        if self._next is not None:
            return self._next.result()
        call = self._call
        with self._cluster.lock:
            result = call.result
            if call.sent and self._undo is not None and not call.done:
                call.undo, call.until_ns = self._undo, call.until_ns + _UNDO_NS
            else:
                self._line.follower.calls.end(call.number)
        if call.error:
            raise ValueError(call.error)
        return self._result(result, call.sent)
