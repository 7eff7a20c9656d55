"""A one-time code has exactly one winner among the connected nodes of a region (docs/counters.md)."""

from __future__ import annotations

from itertools import combinations

from tests.swarm.clients import AT_THE_END
from tests.swarm.history import Violation, named


def requests(clients):
    random = clients.random
    for key, at in zip(clients.keys("redeem", "code", 5), clients.times(5), strict=True):
        for _ in range(3):
            yield clients.request(at + random.choice([0, 0, 0.001, 0.05, 3]), "redeem", key)
        yield clients.request(AT_THE_END, "redeem", key)


def violations(calls, promises):
    for key in sorted({call.key for call in named(calls, "redeem")}):
        tries = named(calls, "redeem", key=key)
        if any(promises.may_remove(clear, tries[0], tries[-1]) for clear in named(calls, "clear")):
            continue
        winners = [call for call in tries if call.result]
        if not winners and not any(promises.troubles(call.began, call.ended) for call in tries):
            yield Violation("a code has a winner", tuple(tries))
        for first, second in combinations(winners, 2):
            end = max(first.ended, second.ended)
            together = promises.neighbours(first, second, first.began, end) and promises.clock_error(end) < 1
            if together or promises.must_see(second, first):
                yield Violation("a code is redeemed once", (first, second))
