"""When the guarantees of the manual apply, by the set-up and the faults alone."""

from __future__ import annotations

from math import ceil, inf

from tests.swarm.history import Call, Trouble
from tests.swarm.plan import SetUp, region_of

# The manual gives no figure for the first three, so these are what the swarm demands.
RECOVERY_S = 3.0  # from the end of a fault until its hosts work together again
SPREAD_S = 0.5  # "one network delay"
_DETOUR_S = 6.0  # the same, while a third host that may relay the write is in trouble
_SAVED_S = 1.5  # a crash loses "the last half second" of what has reached the replica
_CLOSE_S = 9.0  # a closing node tries for 10 s
_REPORT_S = 1.2  # a worker reports its hits once a second
_DENIAL_S = 1.5  # beside followers, a replica and its worker each remember a failed search for half a second
_STAMP_S = 0.005  # writes within this time may be ordered either way
_TICK_S = 0.25

_OF_LINKS = ("cut", "delay")
KILLS = ("crash", "kill")
RESTARTS = (*KILLS, "deploy")


class Promises:
    def __init__(self, set_up: SetUp, troubles: list[Trouble]) -> None:
        self.set_up = set_up
        self._hosts = set_up.hosts
        self._troubles = [trouble for trouble in troubles if trouble.kind != "skew"]
        self._skews = [trouble for trouble in troubles if trouble.kind == "skew"]
        self._spreads: dict[tuple[str, int], _Spread] = {}

    def troubles(self, begin: float, end: float) -> list[Trouble]:
        """The faults that have an effect in this span, except those of clocks."""
        return [each for each in self._troubles if each.began <= end and begin <= each.ended + RECOVERY_S]

    def connected(self, one: str, other: str, begin: float, end: float, despite: Trouble | None = None) -> bool:
        """Whether both hosts ran and reached each other throughout."""
        for trouble in self.troubles(begin, end):
            struck = trouble.strikes(one) + trouble.strikes(other)
            if trouble is not despite and (struck == 1 if trouble.kind in _OF_LINKS else struck):
                return False
        return True

    def neighbours(self, one: Call, other: Call, begin: float, end: float) -> bool:
        """Whether the calls ran among the connected nodes of one region."""
        return region_of(one.host) == region_of(other.host) and self.connected(one.host, other.host, begin, end)

    def clock_error(self, until: float) -> float:
        """How far stamps may be from true time. They can stay ahead after the clock is right again."""
        return _STAMP_S + sum(abs(skew.by) for skew in self._skews if skew.began <= until)

    def is_later(self, later: Call, earlier: Call) -> bool:
        """Whether the write `later` must win."""
        return later.began > earlier.ended + 2 * self.clock_error(later.ended)

    def must_see(self, read: Call, write: Call, *, confirmed: bool = False) -> bool:
        """Whether `write` has surely reached the process of `read`. `confirmed`: it has waited for its region."""
        if not write.ok or read.began <= write.ended:
            return False
        if self.clock_error(read.ended) > 1:  # a write from the future is delayed or refused
            return False
        same_process = (read.host, read.worker) == (write.host, write.worker)
        if (confirmed or same_process) and self.neighbours(read, write, write.began, read.ended):
            return True
        restarts = [each for each in self.troubles(write.began, write.ended) if each.kind in RESTARTS]
        if any(each.strikes(write.host) and each.ended >= write.began for each in restarts):
            return False
        start = write.host, int(write.ended / _TICK_S)
        if start not in self._spreads:
            self._spreads[start] = _Spread(self, *start)
        ticks = range(int(read.began / _TICK_S), ceil(read.ended / _TICK_S) + 1)
        return all(read.host in self._spreads[start].shown_at(tick) for tick in ticks)

    def may_remove(self, removal: Call, write: Call, read: Call) -> bool:
        """Whether a delete or a clear can explain that `read` misses `write`."""
        if removal.began > read.ended:
            return False
        return not (self.is_later(write, removal) and self.must_see(write, removal))

    def keeps(self, use: Call, read: Call, calls: list[Call]) -> bool:
        """Whether a full cache must still find a value that `use` has written or read."""
        if use.ended > read.began or self.troubles(read.began, read.ended):
            return False
        troubles = self.troubles(use.began, read.ended)
        if any(trouble.kind in KILLS for trouble in troubles):
            return False
        denial_s = _DENIAL_S if self.set_up.one_copy_per_host == "process" else 60
        if any(_is_remembered_miss(call, read, denial_s) for call in calls):
            return False
        if self.set_up.disk and self.set_up.workers == 1:
            return True
        if self.set_up.one_copy_per_host and not self._is_reported(use, read):
            return False
        since = [call for call in calls if call.began <= read.ended and call.ended + SPREAD_S >= use.began]
        if any(call.name == "crawl" for call in since):  # all other keys together take under half of the room
            return False
        deploys = [trouble for trouble in troubles if trouble.kind == "deploy"]
        return all(region_of(each.place) in map(region_of, self.heirs(each)) for each in deploys)

    def _is_reported(self, use: Call, read: Call) -> bool:
        """Whether the replica has the value of `use` again, if that was a hit on a worker's last copy."""
        if use.name != read.name:
            return True
        reported = use.ended + _REPORT_S
        if reported > read.began:
            return False
        return not any(each.kind == "pause" for each in self.troubles(use.began, reported))

    def heirs(self, deploy: Trouble) -> list[str]:
        """The hosts that a closing host can reach in its time."""
        moments = [deploy.began + tick * _TICK_S for tick in range(int(_CLOSE_S / _TICK_S))]
        troubles = [each for each in self.troubles(deploy.began, moments[-1]) if each is not deploy]
        # A deploy begins only when the former one is ready, so these never stand in each other's way.
        others = Promises(self.set_up, [each for each in troubles if each.kind != "deploy"])
        if any(each.kind in KILLS for each in troubles):
            return []
        return [
            host
            for host in self._hosts
            if host != deploy.place and any(others.connected(host, deploy.place, at, at + SPREAD_S) for at in moments)
        ]


def _is_remembered_miss(call: Call, read: Call, denial_s: float) -> bool:
    """A replica that has found a value on no other one does not ask again for a while. That miss is judged itself."""
    is_same = (call.host, call.name, call.key) == (read.host, read.name, read.key)
    return is_same and call.result is None and read.began - denial_s < call.ended < read.began


class _Spread:
    """The hosts that a write has reached at the least, tick by tick."""

    def __init__(self, promises: Promises, host: str, tick: int) -> None:
        self._promises = promises
        self._first = tick
        self._has = {host: (tick + 1) * _TICK_S}  # since when some process of a host has the write
        self._shown: list[set[str]] = [set()]  # the hosts whose processes all have it

    def shown_at(self, tick: int) -> set[str]:
        while self._first + len(self._shown) <= tick:
            self._advance((self._first + len(self._shown)) * _TICK_S)
        return self._shown[tick - self._first]

    def _advance(self, now: float) -> None:
        promises = self._promises
        shown = set(self._shown[-1])
        for trouble in promises.troubles(now - _TICK_S, now):
            if trouble.kind in RESTARTS and trouble.began >= now - _TICK_S:
                shown.discard(trouble.place)
                self._restart(trouble)
        sent = now - (_DETOUR_S if promises.troubles(now - SPREAD_S, now) else SPREAD_S)
        sources = [host for host, since in self._has.items() if since <= sent]
        for host in promises.set_up.hosts:
            if host not in shown and any(promises.connected(source, host, sent, now) for source in sources):
                shown.add(host)
                self._has.setdefault(host, now)
        self._shown.append(shown)

    def _restart(self, restart: Trouble) -> None:
        promises = self._promises
        host = restart.place
        since = self._has.pop(host, inf)
        if since == inf:
            return
        if restart.kind == "deploy":
            heirs = promises.heirs(restart)
            if len(heirs) == promises.set_up.n - 1:  # it waits for one of them, and any one will do
                self._has[host] = restart.ended
        saving = restart.began - _SAVED_S
        if promises.set_up.disk and since <= saving and promises.connected(host, host, saving, restart.began, restart):
            self._has[host] = since
