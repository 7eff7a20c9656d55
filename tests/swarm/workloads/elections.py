"""A plain `add` has one winner in its region, and one with `confirm="all"` in all regions (docs/counters.md).

`claim` stores a missing key without a pin, and `elect` begins a job. Both return whether they have won.
"""

from itertools import combinations, permutations

from tests.swarm.clients import AT_THE_END
from tests.swarm.history import Check, named
from tests.swarm.plan import RESTARTS
from tests.swarm.workloads.codes import excludes, may_be_cleared

SHARE = 0.7  # of the plans with random faults


def requests(clients):
    random = clients.random
    for name, kind in ("claim", "name"), ("elect", "cron"):
        for key, at in zip(clients.keys(name, kind, 4), clients.times(4), strict=True):
            args = [random.choice(["add", "add", "if-absent"])] if name == "claim" else []
            first = clients.request(at, name, key, *args)
            if random.random() < 0.4:
                first = clients.in_trouble(first)
            yield first
            for host in clients.set_up.hosts:
                later_s = random.choice([0, 0, 0, 0.001, 0.02, 3])
                yield clients.call(first.at + later_s, host, key, (name, *args))
            yield clients.request(AT_THE_END, name, key, *args)


def checks(calls, promises):
    for key in sorted({call.key for call in named(calls, "claim", "elect")}):
        tries = named(calls, "claim", "elect", key=key)
        if not may_be_cleared(tries, calls, promises):
            yield from (_of_a_name if tries[0].name == "claim" else _of_a_job)(tries, promises)


def _of_a_name(tries, promises):
    if _are_undisturbed(tries, promises):
        yield Check("a plain add has a winner", any(call.result for call in tries), tuple(tries))
    for winner, other in permutations(tries, 2):
        overlap = other.began <= winner.ended and winner.began <= other.ended
        may_be_evicted = promises.set_up.fills and not overlap  # it has no pin
        if winner.result and not may_be_evicted and excludes(winner, other, promises):
            yield Check("a plain add has one winner in its region", not other.result, (winner, other))


def _of_a_job(tries, promises):
    if _are_undisturbed(tries, promises):
        yield Check("a job has a winner", any(call.result for call in tries), tuple(tries))
    for one, other in combinations(tries, 2):
        if (one.result or other.result) and not _may_be_forgotten(one, other, promises):
            yield Check("a job has one winner in all regions", not (one.result and other.result), (one, other))


def _are_undisturbed(tries, promises):
    """Whether the first tries have met no fault. A later one only finds what they have left."""
    first = [call for call in tries if call.began <= tries[0].ended]
    end = max(call.ended for call in first)
    return all(call.ok for call in first) and not promises.troubles(tries[0].began, end)


def _may_be_forgotten(one, other, promises):
    """Whether restarts may have taken the win from the hosts that had it. No other fault allows a second winner."""
    earlier, later = sorted([one, other], key=lambda call: call.ended)
    restarts = [each for each in promises.of_hosts(earlier.began, later.ended) if each.kind in RESTARTS]
    return bool(restarts) and not promises.must_see(later, earlier)
