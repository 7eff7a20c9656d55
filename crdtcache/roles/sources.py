"""Where a follower finds its upstream: at the socket of its host, or at the nearest replica that answers."""

from __future__ import annotations

import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

import trio

from crdtcache.core.members.redial import PATIENT
from crdtcache.core.wire.messages import Hello
from crdtcache.follow.attachment import Attachment
from crdtcache.network import transport
from crdtcache.network.admission import knock
from crdtcache.network.handshake import NotAPeer, Refused
from crdtcache.network.link import LinkLost
from crdtcache.network.tls import NONE, CredentialSource
from crdtcache.network.transport import Seeds, SeedSource
from crdtcache.process.clocks import TimeSource
from crdtcache.process.forks import rng
from crdtcache.process.system import other_user
from crdtcache.roles.channel import Channel
from crdtcache.roles.place import Place
from crdtcache.tuning import Tuning

__all__ = ["HostSource", "PeerSource", "Wanted"]

_LONGEST: Final = (1 << 32) - 1  # bytes of a frame of the upstream, which is trusted as a member is
_SHORTEST_S: Final = 0.002
_LOOK_S: Final = 0.25
_AT_ONCE: Final = 4  # replicas that are called together; the one that answers first has the shortest round trip
_TURN_S: Final = 0.25  # for the greeting of that one, before the others are greeted, too
_IMPROVE_S: Final = (1.0, 60.0)  # the first and the longest time between two attempts to reach a nearer replica
_ALONE_S: Final = 30.0  # F10


class HostSource:
    """The replica of this host. A follower that gets the lock of `place` takes over; `name` is that of this node."""

    refusal = ""

    def __init__(self, place: Place, name: str, attachment: Attachment) -> None:
        self.pause_s = _SHORTEST_S
        self._place, self._name, self._attachment = place, name, attachment

    async def connect(self) -> Channel | str:
        """A new connection, or why there is none."""
        self.pause_s = min(1.5 * self.pause_s, _LOOK_S)
        connection = None
        try:
            connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
            connection.setblocking(False)
            connection.connect(str(self._place.socket))
            if other_user(connection):
                raise PermissionError("another user answers there")
        except OSError as error:
            if connection is not None:
                connection.close()
            return f"{self._place.socket}: {error.strerror or error}"
        return Channel(connection, _LONGEST)

    async def improve(self) -> Channel | None:
        """Return when this node has the lock that a leaving replica has released."""
        while True:
            await trio.sleep(_LOOK_S / 10 if self._attachment.retiring else _LOOK_S)
            self.pause_s = _SHORTEST_S
            if self._attachment.retiring and self.takes_over():
                return None

    def takes_over(self) -> bool:
        """Whether this node has the lock of the host."""
        with suppress(OSError):
            return self._place.take(self._name)
        return False


class Wanted(NamedTuple):
    """F9: a node that has outgrown its memory follows only a replica with more than `max_bytes`, first at `address`."""

    address: str
    max_bytes: int


class PeerSource:
    """The replicas at `seeds`, and the members that they name. `hello` makes this node's greeting.

    The nearest one is in the same zone, else in the same region. Among equals the round trip decides.
    """

    def __init__(
        self,
        seeds: SeedSource,
        hello: Callable[[], Hello],
        credentials: CredentialSource | None,
        attachment: Attachment,
        clock: TimeSource,
        tuning: Tuning,
        wanted: Wanted | None = None,
    ) -> None:
        self.refusal = ""
        self.pause_s = _SHORTEST_S
        self._seeds, self._hello, self._credentials = Seeds(seeds), hello, credentials or (lambda: NONE)
        self._attachment, self._clock, self._tuning, self._wanted = attachment, clock, tuning, wanted
        attachment.may_succeed = wanted is not None
        self._limiter = trio.CapacityLimiter(_AT_ONCE)
        self._address = ""  # of the last upstream
        self._failures: dict[str, str] = {}  # of the last search, by address
        self._refusals: dict[str, str] = {}
        self._lacks_s: float | None = None  # since when there is no upstream
        self._patience = 1  # the factor of the timeouts; it grows while no replica answers
        self._orphaned = False  # its upstream leaves, and no other replica will do

    async def connect(self) -> Channel | str:
        """A connection to the nearest replica that is ready; if none is, to any."""
        self._lacks_s = self._lacks_s or trio.current_time()
        self.pause_s = min(2 * self.pause_s, self._tuning.redial_ms / 1_000) * rng.uniform(0.8, 1.2)
        seeds, self._failures = await self._seeds.resolve(self._limiter)
        self._refusals = {}
        first = [self._wanted.address] if self._wanted is not None else []
        groups = [first, *self._members(), rng.sample(seeds, len(seeds))]
        if self._address:  # it has just failed, so it is tried last
            groups = [*([each for each in group if each != self._address] for group in groups), [self._address]]
        found = await self._search(groups, lambda hello: not hello.joining)
        if found is None and "is not ready" in self._failures.values():
            found = await self._search(groups, lambda _: True)
        self.refusal = next(iter(self._refusals.values())) if self._refusals.keys() >= {*seeds} > set() else ""
        self._patience = min(2 * self._patience, PATIENT) if found is None else 1
        if found is None:
            self._orphaned = self._attachment.retiring
            return "; ".join(f"{address}: {why}" for address, why in list(self._failures.items())[:3]) or "no address"
        self._lacks_s = None
        return found

    async def improve(self) -> Channel | None:
        """Return a connection to a better replica; None if this one is silent, or leaves no other one behind."""
        attachment, (wait_s, longest_s) = self._attachment, _IMPROVE_S
        next_s = trio.current_time() + wait_s
        while not attachment.is_silent(self._clock.reading()):
            await trio.sleep(_LOOK_S)
            if not attachment.welcomed:
                continue
            self.pause_s = _SHORTEST_S
            unfit = attachment.retiring or not attachment.ready
            if trio.current_time() < next_s and not attachment.retiring:
                continue
            wait_s = min(2 * wait_s, longest_s) if not unfit else _IMPROVE_S[0]
            next_s = trio.current_time() + wait_s
            found = await self._search(self._members(nearer=not unfit), lambda hello: not hello.joining)
            self._orphaned = found is None and attachment.retiring and self._wanted is not None
            if found is not None or self._orphaned:
                return found
        return None

    def takes_over(self) -> bool:
        """F10: whether a node that has outgrown its memory has no larger one to follow any more."""
        alone = self._lacks_s is not None and trio.current_time() - self._lacks_s > _ALONE_S
        return self._wanted is not None and (self._orphaned or alone)

    def _members(self, *, nearer: bool = False) -> list[list[str]]:
        """The addresses of the members that the upstream has named, the nearest first. `nearer`: than that one."""
        peers, own = self._attachment.peers, self._attachment.identity
        retired = self._attachment.retired
        groups: list[list[str]] = [[], [], []]
        distances = [2 if peer.region != own.region else int(peer.zone != own.zone) for peer in peers]
        for peer, distance in zip(peers[1:], distances[1:], strict=True):
            if peer.address and not peer.indirect and peer.standing == "alive" and peer.origin not in retired:
                groups[distance].append(peer.address)
        return [rng.sample(group, len(group)) for group in groups[: distances[0] if nearer else None]]

    async def _search(self, groups: Sequence[Sequence[str]], fits: Callable[[Hello], bool]) -> Channel | None:
        tried: dict[str, None] = {}
        for group in groups:
            fresh = [address for address in dict.fromkeys(group) if address not in tried]
            tried.update(dict.fromkeys(fresh))
            for start in range(0, len(fresh), _AT_ONCE):
                if (found := await self._race(fresh[start : start + _AT_ONCE], fits)) is not None:
                    return found
        return None

    async def _race(self, addresses: Sequence[str], fits: Callable[[Hello], bool]) -> Channel | None:
        """Call all at once, and greet them in the order of their answers, until one fits.

        The kernel answers for a process that stands still. So the others wait only briefly for their turn.
        """
        turn = trio.Lock()
        found: list[Channel] = []

        async def attempt(address: str) -> None:
            stream = await self._dial(address)
            if isinstance(stream, str):
                self._failures[address] = stream
                return
            try:
                with trio.move_on_after(_TURN_S) as waited:
                    await turn.acquire()
                greeted = await self._greet(address, stream, fits)
                if isinstance(greeted, str):
                    self._failures[address] = greeted
                elif found:
                    greeted.socket.close()
                else:
                    found.append(greeted)
                    self._address = address
                    nursery.cancel_scope.cancel()
                if not waited.cancelled_caught:
                    turn.release()
            finally:
                await trio.aclose_forcefully(stream)

        try:
            async with trio.open_nursery() as nursery:
                for address in addresses:
                    nursery.start_soon(attempt, address)
        except BaseException:
            for channel in found:
                channel.socket.close()
            raise
        return found[0] if found else None

    async def _dial(self, address: str) -> trio.abc.Stream | str:
        return await transport.call(address, self._patience * self._tuning.dial_timeout_ms / 1_000, self._limiter)

    async def _greet(self, address: str, stream: trio.abc.Stream, fits: Callable[[Hello], bool]) -> Channel | str:
        limit_s = self._patience * self._tuning.silent_ms / 1_000
        with trio.move_on_after(limit_s):
            try:
                link, _, hello = await knock(stream, self._credentials(), lambda _: self._hello(), self._dial, address)
            except Refused as refused:
                who = "this node refused" if refused.here else "this node was refused by"
                self._refusals[address] = f"{who} {address}: {refused.reason}"
                return refused.reason
            except (NotAPeer, LinkLost) as error:
                return str(error)
            if why := self._objection(hello) or ("" if fits(hello) else "is not ready"):
                await link.close()
                return why
            return Channel.after_greeting(link.stream, _LONGEST)
        return f"no greeting within {limit_s:g} s"

    def _objection(self, hello: Hello) -> str:
        if not hello.leads:
            return "it runs release 0.2.0, which serves no followers"
        if self._wanted is not None and hello.max_bytes <= self._wanted.max_bytes:
            return "it has too little memory"
        return ""
