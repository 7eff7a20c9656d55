"""The events, by the names that the command takes."""

import itertools
from collections.abc import Callable
from typing import Any, NamedTuple

from crdtcache import Tuning
from tests.bench.faults.fleet import Fleet

HOST = "eu-4"
REGION = "ap"
TIMEOUT_S = 10

# An hour of twelve hosts would take half an hour of CPU. So this shortens `gc_hold_ms`, as the sessions' TTL is.
_SHORT_HOUR = Tuning(gc_hold_ms=40_000, min_dead_age_ms=10_000, max_frame_age_ms=5_000)


class Event(NamedTuple):
    title: str
    begin: Callable[[Fleet], object]
    #: For how long the traffic goes on.
    seconds: int
    #: The host or region that is not healthy. It gets no requests.
    victim: str | None = None
    tuning: Tuning = Tuning()


def _fault(*args: Any, **options: Any) -> Callable[[Fleet], None]:
    return lambda fleet: fleet.sim.fault(*args, **options)


def _time_out(fleet: Fleet) -> None:
    end_s = fleet.sim.now + 30
    fleet.database.timeouts_s = itertools.takewhile(lambda _: fleet.sim.now < end_s, itertools.repeat(TIMEOUT_S))


def _hang(fleet: Fleet) -> None:
    fleet.database.timeouts_s = iter([3_600])
    fleet.sim.request("menu", "eu 0", at=HOST)


EVENTS = {
    "calm": Event("none", lambda _: None, 20),
    "slow": Event("a host answers 300 ms late", _fault("delay", HOST, "1d", by=0.15), 30, HOST),
    "lossy": Event("a host loses 5 % of its packets", lambda fleet: fleet.lose_packets(HOST, 0.05), 40, HOST),
    "killed": Event("a pod is killed", _fault("crash", HOST, "1d"), 40, HOST),
    "listed": Event("a pod is listed, but does not start", Fleet.list_new_pod, 20),
    "crash": Event("a host crashes, and is back after 2 s", _fault("crash", HOST, 2), 40, HOST),
    "deploy": Event("all hosts restart in turn", _fault("deploy", "all", 1), 70),
    "timeouts": Event("for 30 s, a query times out after 10 s", _time_out, 50),
    "hang": Event("a query of 50 ms hangs once", _hang, 20, HOST),
    "cut": Event("a region is cut off for 20 s", _fault("cut", REGION, 20), 40, REGION),
    "return": Event(
        "a region is cut off for longer than `gc_hold_ms`", _fault("cut", REGION, 60), 85, REGION, _SHORT_HOUR
    ),
}
