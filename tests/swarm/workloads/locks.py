"""A lock has one holder among the connected nodes of a region, and ends with its block or its TTL (docs/counters.md).

`hold` returns a `Held`, or None if it did not get the lock.
"""

from __future__ import annotations

from tests.swarm.clients import AT_THE_END
from tests.swarm.history import Violation, answered, named


def requests(clients):
    random = clients.random
    for key in clients.keys("hold", "lock", 3):
        ttl = random.choice([2.5, 30])
        renew = random.random() < 0.5
        for at in clients.times(9):
            yield clients.request(
                at, "hold", key, ttl, renew, random.choice([0, 0, 0.5]), random.choice([0.05, 0.5, 1, 3])
            )
        yield clients.request(AT_THE_END, "hold", key, ttl, renew, 0, 0)


def violations(calls, promises):
    for call in answered(calls, "hold"):
        others = [other for other in named(calls, "hold", key=call.key) if other is not call]
        if any(promises.may_remove(clear, call, call) for clear in named(calls, "clear")):
            continue
        if call.result is None:
            if not promises.troubles(call.began, call.ended) and all(_is_over(o, call, promises) for o in others):
                yield Violation("a free lock is granted", (call,))
        elif not any(_may_replace(other, call, promises) for other in others):
            yield from _of_a_holder(call, [other for other in others if other.result], promises)


def _of_a_holder(call, holders, promises):
    _, ttl, renew, *_ = call.args
    held = call.result
    expires = call.began + ttl - 2 * promises.clock_error(call.ended)
    if renew and promises.clock_error(call.ended) < 0.5:
        expires = call.ended + ttl
    if not held.owned and held.left < expires and promises.neighbours(call, call, call.began, call.ended):
        yield Violation("a holder keeps its lock", (call,))
    for other in holders:
        later = other.result
        if later.entered < held.entered or not promises.neighbours(call, other, call.began, later.entered):
            continue
        if later.entered < min(held.left, expires):
            yield Violation("a lock has one holder", (call, other))
        elif held.token is not None and later.token <= held.token and promises.clock_error(other.ended) < 1:
            yield Violation("fencing tokens rise", (call, other))


def _may_replace(rival, call, promises):
    """Each region and each side of a partition has a winner. When they meet, the entry of the later one stays."""
    tried_until = rival.result.entered if rival.result else rival.ended
    if rival.began > call.ended or tried_until < call.began - 2 * promises.clock_error(call.ended):
        return False
    if promises.neighbours(rival, call, min(rival.began, call.began), max(tried_until, call.result.entered)):
        return False
    return not rival.ok or rival.result is not None or rival.ended > rival.began


def _is_over(other, call, promises):
    """Whether `other` can be no reason to refuse the lock to `call`."""
    if other.began > call.ended or other.ended + other.args[1] + 1 + 2 * promises.clock_error(call.ended) < call.began:
        return True
    return not promises.troubles(other.began, other.ended) and promises.must_see(call, other)
