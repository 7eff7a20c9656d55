"""A call that has no answer destroys nothing (docs/waiting.md), and a `pop` has one winner in a region.

`issue` stores a token, and `look_up` reads it. `take` is a `pop`, and `offer` a `setdefault` with another value.
"""

from itertools import permutations

from crdtcache import NoAnswer
from tests.swarm.history import Check, answered, named
from tests.swarm.workloads.codes import excludes


def requests(clients):
    for number, key in enumerate(clients.keys("take", "token", 8)):
        yield clients.request(0, "issue", key, "valid")
        for at in clients.times(2):
            use = clients.request(at, "take", key) if number % 2 else clients.request(at, "offer", key, "forged")
            use = clients.in_trouble(use) if clients.random.random() < 0.7 else use
            yield use
            if number % 4 == 1:  # a rival on each other host
                yield from (use._replace(host=host) for host in clients.set_up.hosts if host != use.host)
        yield from clients.at_the_end("look_up", key)


def checks(calls, promises):
    if named(calls, "clear") or promises.set_up.fills:  # a `pop` deletes an evicted value too
        return
    for issue in answered(calls, "issue"):
        uses = named(calls, "take", "offer", key=issue.key)
        for read in answered(calls, "look_up", key=issue.key):
            if promises.must_see(read, issue) and all(_is_harmless(use, issue, promises) for use in uses):
                yield Check("a call without an answer destroys nothing", read.result == "valid", (issue, *uses, read))
        yield from _of_takers(issue, calls, promises)


def _is_harmless(use, issue, promises):
    """Whether `use` has handed out no token, although nothing but an outage can have hidden that."""
    if use.name == "take" and (use.result is not None or not (use.ok or isinstance(use.error, NoAnswer))):
        return False
    return promises.must_see(use, issue) or promises.must_see_or_miss(use, issue)


def _of_takers(issue, calls, promises):
    for winner, other in permutations(answered(calls, "take", key=issue.key), 2):
        if winner.result == "valid" and excludes(winner, other, promises):
            yield Check("a token has one taker in a region", other.result is None, (winner, other))
    for take in answered(calls, "take", key=issue.key):
        if take.result == "valid" and promises.clock_error(take.ended) < 1:
            for read in answered(calls, "take", "look_up", key=issue.key):
                if promises.must_see(read, take):
                    yield Check("a taken token is gone", read.result is None, (take, read))
