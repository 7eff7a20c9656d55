"""Keeps writes flowing when two regions lose their link, by sending them through a third.

The rule is "detours" (W6).

    us -> eu   ROUTES(reaches ap in 120 ms)      to each member of another region, whenever that changes
    eu -> us   ROUTES(forward to ap)             while eu hears no member of ap
    eu -> us   DELTA      us -> ap   DELTA       the gateway in us passes each write to the gateway in ap

Decision: the writer selects the detour. Only it can pick exactly one, so each write still crosses once to each region.
Refused: a third region that infers missing links from frontiers. It would act a round of gossip late, and so would a
fourth.

Decision: one intermediate region at most. Writes with a longer way are pulled, as are those of older releases.
"""

from __future__ import annotations

from crdtcache.core.clock import MS, NEVER
from crdtcache.core.link_state import Link
from crdtcache.core.replica_state import ReplicaState
from crdtcache.core.wire.messages import Routes

_NONE = Routes((), (), ())
_MOST_REGIONS = 64  # the most regions in one ROUTES message
_NOISE_MS = 20  # a round trip is reported again only if it changes by a quarter plus this much


class Detours:
    """Routes writes through a third region (a detour) while the direct links to a region do not work.

    `via` maps each unreachable region to the region that forwards our writes to it. This class also records the detours
    that peers have asked this replica to serve.
    """

    def __init__(self, state: ReplicaState) -> None:
        self.via: dict[str, str] = {}
        self._state = state
        self._received: dict[int, Routes] = {}  # the latest ROUTES message from each link
        self._sent: dict[int, Routes] = {}
        # After this much silence a link counts as broken for routing. Writes then take a detour, long before
        # `silent_ms` closes the link.
        self._silence_limit_ns = state.tuning.keepalive_ms * MS * 3 // 2

    def take(self, link: Link, routes: Routes, now_ns: int) -> None:
        """Store a peer's report of the regions that it reaches, and select the detours again."""
        self._received[link.number] = Routes(*(field[:_MOST_REGIONS] for field in routes))  # type: ignore[arg-type]
        self.review(now_ns)

    def requested(self, link: Link, origin: int) -> tuple[str, ...]:
        """The regions to which a gateway forwards the writes of `origin` that have come on `link`."""
        # None if the writer is a follower. Its region is unknown, so it is taken to be in the sender's region.
        writer = self._state.members.known.get(origin)
        is_first_hop = writer is None or writer.record.region == link.hello.region
        return self._received.get(link.number, _NONE).forward if is_first_hop else ()

    def review(self, now_ns: int) -> int:
        """Choose the regions through which to reach unreachable ones, and send ROUTES to peers where it has changed.

        Returns the time of the next review: the earliest at which a working link would count as broken if it stayed
        silent.
        """
        state = self._state
        far = [link for link in state.links.values() if link.hello.region != state.region and not link.hello.partial]
        working = [link for link in far if now_ns - link.heard_ns < self._silence_limit_ns]
        reached: dict[str, int] = {}
        for link in working:
            round_trip_ms = state.members.round_trip_ms(link.hello.origin)
            reached[link.hello.region] = min(round_trip_ms, reached.get(link.hello.region, round_trip_ms))
        self._received = {number: each for number, each in self._received.items() if number in state.links}
        self._sent = {number: each for number, each in self._sent.items() if number in state.links}
        self.via = self._select(working, reached)
        routes = {region: self._routes_for(region, reached) for region in {link.hello.region: None for link in far}}
        for link in far:
            if _differ(routes[link.hello.region], self._sent.get(link.number, _NONE)):
                self._sent[link.number] = routes[link.hello.region]
                state.send(link, routes[link.hello.region])
        if len(routes) < 2:
            return NEVER  # a detour needs links to at least two other regions
        return min((link.heard_ns + self._silence_limit_ns for link in working), default=NEVER)

    def _select(self, working: list[Link], reached: dict[str, int]) -> dict[str, str]:
        """Map each region that we do not reach directly to the third region with the shortest route to it.

        A route that is in use is kept unless another is a quarter shorter, so that the choice does not flap.
        """
        best: dict[str, tuple[int, str]] = {}
        for link in working:
            routes, via = self._received.get(link.number, _NONE), link.hello.region
            for region, onward_ms in zip(routes.regions, routes.round_trips_ms, strict=False):
                if region not in reached and region != self._state.region:
                    total_ms = reached[via] + onward_ms
                    offer = (total_ms * 3 // 4 if self.via.get(region) == via else total_ms), via
                    best[region] = min(offer, best.get(region, offer))
        return {region: via for region, (_, via) in best.items()}

    def _routes_for(self, region: str, reached: dict[str, int]) -> Routes:
        others = sorted(each for each in reached if each != region)[:_MOST_REGIONS]
        forward = sorted(each for each, via in self.via.items() if via == region)[:_MOST_REGIONS]
        return Routes(tuple(others), tuple(reached[each] for each in others), tuple(forward))


def _differ(new: Routes, old: Routes) -> bool:
    """Whether routes must be reported again: their regions have changed, or a round trip by more than noise."""
    if (new.regions, new.forward) != (old.regions, old.forward):
        return True
    pairs = zip(new.round_trips_ms, old.round_trips_ms, strict=True)
    return any(abs(now_ms - former_ms) > former_ms // 4 + _NOISE_MS for now_ms, former_ms in pairs)
