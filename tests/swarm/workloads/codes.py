"""A one-time code has exactly one winner among the connected nodes of a region (docs/counters.md)."""

from itertools import permutations

from tests.swarm.clients import AT_THE_END
from tests.swarm.history import Check, named


def requests(clients):
    random = clients.random
    for key, at in zip(clients.keys("redeem", "code", 5), clients.times(5), strict=True):
        for _ in range(3):
            yield clients.may_hang_up(clients.request(at + random.choice([0, 0, 0.001, 0.02, 3]), "redeem", key))
        yield clients.request(AT_THE_END, "redeem", key)


def checks(calls, promises):
    for key in sorted({call.key for call in named(calls, "redeem")}):
        tries = named(calls, "redeem", key=key)
        if may_be_cleared(tries, calls, promises):
            continue
        if tries[-1].ok and all(_gets_an_answer(call, promises) for call in tries):
            yield Check("a code has a winner", any(call.result for call in tries), tuple(tries))
        first, *later = tries
        if first.ok and _gets_an_answer(first, promises) and all(each.began > first.ended for each in later):
            yield Check("a fresh code is accepted", bool(first.result), (first,))
        for winner, other in permutations(tries, 2):
            if winner.result and excludes(winner, other, promises):
                yield Check("a code is redeemed once", not other.result, (winner, other))


def may_be_cleared(tries, calls, promises):
    """Whether a clear may have freed the key of `tries`. It beats each one that has not seen it."""
    claims = [tries[0], *(call for call in tries if call.result)]
    return any(promises.may_remove(clear, claim, tries[-1]) for clear in named(calls, "clear") for claim in claims)


def _gets_an_answer(call, promises):
    """A confirmed `add` outlasts a failover."""
    troubles = promises.troubles(call.began, call.ended)
    if promises.set_up.replicas:
        return all(each.place not in promises.hosts for each in troubles)
    return troubles in ([], [promises.lone_outage(call.began, call.ended)])


def excludes(winner, other, promises):
    """Whether `other` must lose to `winner`."""
    begin = min(winner.began, other.began)
    end = max(winner.ended, other.ended)
    together = promises.neighbours(winner, other, begin, end) and promises.clock_error(end) < 1
    return together or promises.must_see(other, winner)
