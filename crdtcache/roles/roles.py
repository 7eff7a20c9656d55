"""The role of one node: which backend it has, and how it comes to have another one.

    default              a replica; a follower of a much larger member while its index does not fit (F9, F10)
    one_copy_per_host    the replica if it gets the lock of its host, else a follower of the process that has it
    follow               always a follower, of the nearest replica

No object changes its role. A node that does builds a new backend, and gives it the writes that the old one still owes.
Nothing here imports trio before the node is started.
"""

from __future__ import annotations

import logging
import random
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from crdtcache.cache.backend import Backend
from crdtcache.cluster.local import Local
from crdtcache.cluster.readiness import Readiness
from crdtcache.cluster.view import Cluster
from crdtcache.config.settings import Settings, digest_seed
from crdtcache.core.clock import NEVER
from crdtcache.core.outcome import Event
from crdtcache.core.replica import Replica
from crdtcache.core.report import Peer
from crdtcache.core.wire.messages import MemberRow
from crdtcache.follow.follower import Follower
from crdtcache.follow.from_replica import confirmed_until, unsent_writes
from crdtcache.follow.messages import ADD
from crdtcache.follow.queue import QueuedWrite
from crdtcache.follow.upstream import Upstream
from crdtcache.process.forks import abandon
from crdtcache.process.wait import now
from crdtcache.roles.backends import identity_of, new_follower, new_origin, new_replica
from crdtcache.roles.followed import Followed
from crdtcache.roles.line import Line
from crdtcache.roles.parts import Parts
from crdtcache.roles.place import Place

if TYPE_CHECKING:
    from crdtcache.network.admission import Greeted
    from crdtcache.network.driver import Driver
    from crdtcache.roles.following import Following
    from crdtcache.roles.serving import Server

__all__ = ["Roles"]

_log = logging.getLogger("crdtcache")

_STAY_S: Final = 30.0  # after F10, so that a larger member that is leaving is not followed again


class Roles:
    """Either `replica` or `line` is None. `cluster` is the view of the one that is not.

    `parent`: a node of this host to call first. `apart`: why this process shares no copy, although it was told to.
    """

    def __init__(self, settings: Settings, parts: Parts, backend: Replica | Follower) -> None:
        self.settings, self._parts, self._correction = settings, parts, backend.correction
        self.replica: Replica | None = None
        self.line: Line | None = None
        self.cluster: Cluster
        self.parent = self.apart = ""
        self._local: Local | None = None
        self._server: Server | None = None
        self._larger: str | None = None  # F9: the address of the member that it follows for want of memory
        self._confirmed = NEVER  # F9: it sends its writes after this stamp again as a follower
        self._stays_s = 0.0
        self._place: Place | None = None
        if settings.one_copy_per_host and not settings.follow:
            host = f"{settings.cluster}\0{settings.region}\0{settings.zone}"
            self._place = Place(f"{digest_seed(host, next(iter(settings.secret), None)):016x}")
        with parts.lock:
            self._use_replica(backend) if isinstance(backend, Replica) else self._use_follower(backend)

    @property
    def backend(self) -> Backend:
        """The operations of the replica, or the follower."""
        if self.line is not None:
            return self.line.follower
        assert self.replica is not None
        return self.replica.operations

    def stats(self) -> dict[str, int]:
        """The figures of the backend. The caller holds the lock."""
        if self.line is not None:
            return self.line.follower.stats()
        assert self.replica is not None
        return self.replica.report.stats()

    @property
    def listening(self) -> bool:
        """Whether a follower wants the changes of this replica as events."""
        return self._server is not None and self._server.upstream.listening

    @property
    def waits_for_ports(self) -> bool:
        """Whether the replica of this host is another process, which is to have the ports for clients."""
        return self._place is not None and self.line is not None

    def host_status(self) -> dict[str, Any] | None:
        """The role of this process, and the replica that holds its entries; None for a replica that shares nothing."""
        line = self.line
        if self._place is None and line is None:
            return None
        role = "stopped" if self._parts.life.driver is None else "partial" if line is not None else "full"
        followed = line.attachment.upstream_name if line is not None else ""
        asked = {"asked": line.asked if line else 0, "unanswered": line.unanswered if line else 0}
        return {"role": role, "full_node": followed or (self._place.holder() if self._place else ""), **asked}

    # ---- backends, under the lock ---------------------------------------------------------------------------------

    def _use_replica(self, replica: Replica, killed: str = "", *, was_ready: bool = False) -> Local:
        """After a takeover, the other arguments are those of `Readiness.take_over`."""
        parts, settings, saver = self._parts, self.settings, None
        if settings.path is not None:
            from crdtcache.storage.saver import Saver

            saver = Saver(Path(settings.path), replica, parts.lock, parts.clock, settings.max_disk_bytes, parts.changed)
            saver.succeeds = bool(killed)
        readiness = Readiness(replica, parts.lock, parts.life, parts.clock, has_seeds=bool(settings.peers))
        readiness.take_over(killed, was_ready=was_ready)  # first: lookups ask `cluster` without the lock
        self.cluster = self._local = Local(
            replica,
            parts.lock,
            parts.clock,
            readiness,
            parts.life.wakeable,
            parts.change,
            saver.commit if saver else None,
        )
        self.replica, self.line, parts.life.disk, replica.operations.tell = replica, None, saver, parts.tell
        parts.adopt(replica, None, saver)
        return self._local

    def _use_follower(self, follower: Follower, writes: Sequence[QueuedWrite] = ()) -> None:
        parts = self._parts

        def arrived() -> None:
            if line.missed and line.attachment.welcomed:
                line.missed = False
                parts.tell_gap()
            followed.note_frames()
            parts.waiters.ring()
            parts.handle()

        def refusal() -> str:
            driver = parts.life.driver
            return driver.refusal if driver is not None else ""

        follower.inherit(writes)
        identity = identity_of(self.settings, parts.clock.reading())
        self.line = line = Line(follower, identity, parts.lock, parts.clock, arrived)
        self.cluster = followed = Followed(line, parts.lock, parts.clock, parts.change, refusal)
        self.replica, self._local, parts.life.disk, follower.tell = None, None, None, parts.tell
        parts.adopt(follower, line, None)

    def _follow(self) -> None:
        with self._parts.lock:
            if self.replica is not None:
                follower = new_follower(self.settings, self._correction)
                follower.clock.accept(self.replica.map.clock.last)
                self._use_follower(follower, unsent_writes(self.replica, self._confirmed))

    def _take_over(self) -> None:
        """Become a replica that holds what this follower held, and has its writes."""
        parts, line, followed = self._parts, self.line, self.cluster
        assert line is not None
        assert isinstance(followed, Followed)
        killed = self._place.former if self._place is not None else ""
        with parts.lock:
            line.running = False
            line.detach("this node takes its place")
            reading, attachment = parts.clock.reading(), line.attachment
            peers, replica = attachment.peers, new_replica(self.settings, self._correction, reading)
            replica.map.clock.accept(line.follower.clock.last)
            replica.map.isolated = replica.map.isolated and not peers
            replica.relay.take(attachment.bequest(reading), reading)
            replica.links.meet([_row(peer) for peer in peers[bool(killed) :] if _is_member(peer)], reading)
            if peers and peers[0].name == killed:
                replica.links.note_ended(peers[0].origin)
            local = self._use_replica(replica, killed, was_ready=attachment.was_ready)
            self.parent = peers[0].address if peers and not killed and self._place is not None else ""
            upstream = self._serve(self._place) or Upstream(replica, random.Random(), {}, lambda: None)
            replica.operations.listening = False  # the follower has told its own writes
            siblings = attachment.siblings()  # the next line attaches it to the new upstream, which has none
            local.former = upstream.inherit(attachment, reading)
            parts.listen()
            if killed:
                upstream.showing.expect(siblings, reading)
            followed.successor = local
            if line.missed:
                parts.tell_gap()

    def _serve(self, place: Place | None) -> Upstream | None:
        """Begin to serve followers, with `place` also those of this host. None if the system does not allow it."""
        from crdtcache.roles.serving import Server

        parts, replica, local = self._parts, self.replica, self._local
        assert replica is not None
        assert local is not None
        try:
            server = Server(parts.lock, parts.clock, self, self.settings.max_value_bytes)
            server.upstream = upstream = Upstream(replica, random.Random(), local.services(), server.wake)
            server.start(place)
        except (OSError, RuntimeError, MemoryError) as error:  # no file descriptors, or no thread
            self._keep_apart(error)
            return None

        def tell(events: list[Event]) -> None:
            parts.tell(events)
            upstream.tell(events)

        self._server, local.upstream, replica.operations.tell = server, upstream, tell
        local.readiness.siblings = upstream.siblings
        return upstream

    def _keep_apart(self, error: Exception) -> None:
        if self._place is not None:
            self._place.release()  # to a process that can serve
            self.apart = (
                f"this process cannot share a copy with others of this host, so it holds all entries itself: {error}"
            )
        _log.warning("%s", self.apart or f"this node cannot serve followers: {error}")

    def _stop_serving(self, *, in_child: bool = False) -> None:
        server, self._server = self._server, None
        if server is not None:
            server.abandon() if in_child else server.close()
            with self._parts.lock:
                server.upstream.end()
                if self.replica is not None and self._local is not None:
                    self.replica.operations.tell, self._local.upstream = self._parts.tell, None
                    self._local.readiness.siblings = list
                self._parts.listen()

    # ---- for `Life` -----------------------------------------------------------------------------------------------

    @property
    def locks(self) -> list[Any]:
        """While these are held, the process may fork."""
        return [self._place.still] if self._place is not None else []

    def choose(self) -> None:
        """Before a start: become the replica of this host, or follow it."""
        if self._place is None:
            return
        self.apart = ""
        try:
            follows = not self._place.take(self.settings.name)
        except OSError as error:
            follows = False
            self._keep_apart(error)
        if follows:
            self._follow()
        elif self.line is not None:
            place, self._place = self._place, None if self.apart else self._place
            self._take_over()
            self._place = place
        elif not self.apart and self._server is None:
            with self._parts.lock:
                self._serve(self._place)

    def release(self) -> None:
        """The node has left."""
        if self.line is not None:
            self.line.running = False
        self._stop_serving()
        if self._place is not None:
            self._place.release()

    def share(self) -> None:
        """This process is about to fork, and the child will connect to it."""
        if self.replica is not None:
            self.replica.persistence.shared()

    def renew(self, settings: Settings, parent: str | None, *, half_changed: bool) -> None:
        """In a forked child: become another process. `parent`: its address, if that ran."""
        self.settings, line, served = settings, self.line, self._server is not None
        if self._place is not None:
            self._place.after_fork()
        self._stop_serving(in_child=True)
        if self.replica is not None and not (served and self._place is not None):
            reading = self._parts.clock.reading()
            self.replica.renamed(new_origin(), settings.name, reading.wall_ms, reading, shaken=half_changed)
            self.parent = parent or self.parent
            return
        abandon((self.replica, line))
        unsent = line.follower.queue.unsent if line is not None and not line.running and not half_changed else ()
        follower = new_follower(settings, self._correction)
        self._use_follower(follower, [write for write in unsent if write.code != ADD])

    # ---- for `Shifts` ---------------------------------------------------------------------------------------------

    def make_driver(self, tick: Callable[[], None]) -> Driver | Following:
        """A driver for the current backend."""
        from crdtcache.roles import drivers

        parts = self._parts
        if self.line is not None:
            driver: Driver | Following = drivers.following(self.line, self.settings, parts, self._place, self._larger)
        else:
            assert self.replica is not None
            assert self._local is not None
            self._local.readiness.restart()
            driver = drivers.driver(self.replica, self.settings, parts, self.parent, tick, self._take_follower)
        parts.life.attach(driver)
        return driver

    def _take_follower(self, greeted: Greeted) -> None:
        from crdtcache.roles.channel import Channel

        with self._parts.lock:
            if self._server is None:
                self._serve(None)
            if self._server is not None:
                self._server.take(Channel.after_greeting(greeted.link.stream, self._server.limit))

    def lead(self) -> None:
        """Go on as a replica."""
        if self.line is not None:
            why = "its host has no other one" if self._place is not None else "no larger one is there"
            _log.info("this node is a replica from now on, because %s", why)
            self._larger, self._stays_s = None, now() + _STAY_S
            self._take_over()
        if self._parts.life.disk is not None:
            self._parts.life.disk.start()

    def outgrown(self) -> bool:
        """F9. The replica of a host stays one, and so does a node whose calls wait for its disk."""
        if self.replica is None or self._place is not None or self.settings.durability == "safe":
            return False
        with self._parts.lock:
            self._larger = self.replica.report.outgrown() if now() >= self._stays_s else None
            self._confirmed = confirmed_until(self.replica) if self._larger is not None else NEVER
        return self._larger is not None

    def follow_larger(self) -> None:
        """Go on as a follower."""
        _log.warning(
            "max_bytes=%s has no room for all keys, so this node follows a larger one", self.settings.max_bytes
        )
        disk = self._parts.life.disk
        self._stop_serving()
        with self._parts.lock:
            self._follow()
            assert self.line is not None
            self.line.missed = self.line.running = True  # lookups wait for the driver that comes next
        if disk is not None:
            disk.close()

    def retire(self, *, dismiss: bool = False) -> None:
        """Let another process take the place of this host's replica, and tell the followers."""
        if self._server is not None:
            self._server.resign()
            if self._place is not None:
                self._place.release()
            with self._parts.lock:
                self._server.upstream.retire(dismiss=dismiss)

    def succession(self) -> str:
        """Whether a follower has become a replica that this one can fill, or will."""
        if self._server is None or self.replica is None:
            return "none"
        heir = self._place.holder() if self._place is not None else ""
        with self._parts.lock:
            return self._server.upstream.succession(heir)

    def has_followers(self) -> bool:
        """Whether any follower is connected."""
        return self._server is not None and bool(self._server.upstream.served)

    # ---- for `Server` ---------------------------------------------------------------------------------------------

    def look(self) -> None:
        """Tell the upstream how far its replica is."""
        local, driver = self._local, self._parts.life.driver
        if local is not None and local.upstream is not None:
            local.upstream.ready = local.can_serve() and not local.is_behind()
            local.upstream.address = driver.address if driver is not None else ""

    def heard(self) -> None:
        """A follower may have begun or ceased to listen."""
        self._parts.listen()

    def changed(self, wake: Callable[[], None] | None) -> None:
        """Followers have written, or wait."""
        if wake is not None:
            self._parts.waiters.once(wake)
        self._parts.changed()


def _is_member(peer: Peer) -> bool:
    return not peer.indirect and peer.standing in ("alive", "suspect")


def _row(peer: Peer) -> MemberRow:
    return MemberRow(peer.origin, peer.generation, peer.name, peer.region, peer.zone, peer.address, 0)
