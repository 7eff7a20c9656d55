"""Says whose invalidations this replica may be missing, and when it has missed some. `partition_ttl` rests on that.

Decision: a member is unreachable as soon as its link has been silent for `silent_ms`. The failure detector takes up to
four times as long to suspect it, because its mistakes cost more than a few needless loads.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from crdtcache.core.clock import MS, Reading, stamp_ms
from crdtcache.core.members.member_list import Member, Standing
from crdtcache.core.members.readiness import Joining
from crdtcache.core.members.redial import host_of, is_localhost
from crdtcache.core.replica_state import ReplicaState

_MOST_PERIODS: Final = 16
_SEEDS: Final = "the hosts in peers="
#: Stands for the unknown members while a replica is not ready, although all its seeds answer. That is no fault.
UNJOINED: Final = "the cluster that this node is joining"


class Cuts(NamedTuple):
    """The partitions that a node knows of."""

    #: The names of the members, and the addresses of the seeds, that are unreachable now.
    unreachable: tuple[str, ...] = ()
    #: The start and end, in Unix ms, of each partition that is over. The oldest ones are merged.
    periods: tuple[tuple[int, int], ...] = ()


class Partitions:
    """The partitions of one replica. It has no timer: call `review` about once a second while anyone relies on it.

    `missing` is `AwaitedWrites.missing`.
    """

    def __init__(self, state: ReplicaState, joining: Joining, missing: Callable[[], Callable[[Reading], bool]]) -> None:
        self._state = state
        self._members = state.members
        self._book = state.directory.book
        self._tuning = state.members.tuning
        self._joining = joining
        self._missing = missing
        # The origins of the unreachable members. One that is back has a function that says if its writes have come.
        self._absent: dict[int, Callable[[Reading], bool] | None] = {}
        self._began_ms: int | None = None
        self._periods: tuple[tuple[int, int], ...] = ()

    def review(self, own_address: str, reading: Reading) -> Cuts:
        """Note whether a partition has begun or ended. `own_address` is the one that this replica advertises."""
        absent = self._absent_members(own_address, reading)
        if absent and self._began_ms is None:
            silent_ms = max(self._silent_ms(member, reading) for member in absent)
            self._began_ms = reading.wall_ms - silent_ms - self._tuning.max_drift_ms
        elif not absent and self._began_ms is not None:
            self._add_period(self._began_ms, reading.wall_ms)
            self._began_ms = None
        names = [member.row.name for member in absent] + self._silent_seeds(reading)
        if not (names or self._joining.ready):
            names = [UNJOINED]
        return Cuts(tuple(names), self._periods)

    def forget(self, name: str, reading: Reading) -> list[str]:
        """Declare that the members with this name, address or IP address have ended, and return their names.

        All members learn of it. Nothing happens if such a member is connected.
        """
        named = [each for each in self._members.known.values() if _is_named(each, name)]
        if any(member.link is not None for member in named):
            return []
        named = list(filter(self._members.may_return, named)) or named
        for member in named:
            self._state.detector.declare_left(member, reading.mono_ns)
        places = [name, *(member.row.advertise for member in named)]
        seeds = [address for address in self._book.seeds() if any(_is_at(address, place) for place in places)]
        self._state.detector.declare_gone(seeds, reading.mono_ns)
        names = list(dict.fromkeys(member.row.name for member in named))
        return names or [address for address in seeds if address in self._book.gone]

    def _absent_members(self, own_address: str, reading: Reading) -> list[Member]:
        members = self._members
        absent: dict[int, Callable[[Reading], bool] | None] = {}
        for origin, member in members.known.items():
            if not members.may_return(member):
                continue
            if not self._is_heard(member, reading):
                if not (self._is_given_up(member, reading) or self._is_replaced(member, own_address)):
                    absent[origin] = None
            elif origin in self._absent and member.link is not None:
                # The member is back, but counts as absent until the writes that it then names have arrived.
                has_come = self._absent[origin]
                if has_come is None and self._state.links[member.link].rows:
                    has_come = self._missing()
                if has_come is None or not has_come(reading):
                    absent[origin] = has_come
        self._absent = absent
        return [members.known[origin] for origin in absent]

    def _is_heard(self, member: Member, reading: Reading) -> bool:
        if member.link is not None:
            return self._silent_ms(member, reading) < self._tuning.silent_ms
        if member.claim.standing != Standing.ALIVE:
            return False
        if not (member.up_ns and self._members.worth(member.row.origin)):
            return True  # others watch it
        # Its link was lost. It is heard only if others pass on what it has said since.
        lost_ms = reading.wall_ms - (reading.mono_ns - member.lost_ns) // MS
        return self._frontier_ms(member) > lost_ms + self._tuning.max_drift_ms

    def _frontier_ms(self, member: Member) -> int:
        return stamp_ms(self._state.map.context.reach(member.row.origin))

    def _silent_ms(self, member: Member, reading: Reading) -> int:
        if member.link is not None:
            return (reading.mono_ns - self._state.links[member.link].heard_ns) // MS
        return max(0, reading.wall_ms - max(self._frontier_ms(member), member.row.generation))

    def _is_given_up(self, member: Member, reading: Reading) -> bool:
        """Whether `member` has been away for `gc_hold_ms`, while others of its region are up. It has probably died."""
        if self._members.is_in_use(member, reading.mono_ns - self._tuning.gc_hold_ms * MS):
            return False
        return any(other.row.region == member.row.region for other in self._members.up())

    def _is_replaced(self, member: Member, own_address: str) -> bool:
        """Whether a later process has the address of `member`, or runs on its host, where its port is closed."""
        row = member.row
        if member.link is not None or not row.advertise:
            return False
        rows = [other.row for other in self._members.known.values()]
        others = [(each.generation, each.advertise) for each in rows if each.region == row.region]
        if self._state.region == row.region:
            others.append((self._state.detector.own.generation, own_address))
        is_closed = self._state.directory.is_vacant(member)
        last_ms = max(self._frontier_ms(member), row.generation)
        for started_ms, address in others:
            if address == row.advertise and started_ms > row.generation:
                return True
            if is_closed and started_ms > last_ms and host_of(address) == host_of(row.advertise):
                return True
        return False

    def _silent_seeds(self, reading: Reading) -> list[str]:
        """The seeds that have never answered. Members may be behind them, as after a start in a partition."""
        is_alone = not self._state.links
        since_ns = reading.mono_ns - self._tuning.gc_hold_ms * MS
        found = []
        for address in self._book.seeds():
            seed = self._book.addresses[address]
            if seed.origin or address in self._book.gone:
                continue
            is_unused_port = seed.vacant and is_localhost(address)
            if is_alone or (seed.failures and seed.seed_since_ns > since_ns and not is_unused_port):
                found.append(address)
        unresolved_ns = self._book.unresolved_ns
        if unresolved_ns is not None and (is_alone or unresolved_ns > since_ns):
            found.append(_SEEDS)
        return found

    def _add_period(self, start_ms: int, end_ms: int) -> None:
        periods = [*self._periods, (start_ms, end_ms)]
        if len(periods) > _MOST_PERIODS:
            first, second = periods[:2]
            periods[:2] = [(min(first[0], second[0]), second[1])]
        self._periods = tuple(periods)


def _is_named(member: Member, name: str) -> bool:
    return name == member.row.name or _is_at(member.row.advertise, name)


def _is_at(address: str, place: str) -> bool:
    """Whether `place` is `address`, with or without its port."""
    return bool(address) and place in (address, host_of(address))
