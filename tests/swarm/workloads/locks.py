"""A lock has one holder among the connected nodes of a region, and ends with its block or its TTL (docs/counters.md).

`hold` returns a `Held`, or None if it did not get the lock.
"""

from dataclasses import replace

from tests.swarm.clients import AT_THE_END
from tests.swarm.history import Check, answered, named
from tests.swarm.promises import LEASE_S, SPREAD_S


def requests(clients):
    random = clients.random
    for key in clients.keys("hold", "lock", 3):
        ttl = random.choice([2.5, 30])
        renew = random.random() < 0.5
        for at in clients.times(9):
            wait_s = random.choice([0, 0, 0.5])
            takes = random.choice([0.05, 0.05, 0.5, 1, 3])
            yield clients.may_hang_up(clients.request(at, "hold", key, ttl, renew, wait_s, takes))
        yield clients.request(AT_THE_END, "hold", key, ttl, renew, 0, 0)


def checks(calls, promises):
    for call in answered(calls, "hold"):
        others = [other for other in named(calls, "hold", key=call.key) if other is not call]
        if any(promises.may_remove(clear, call, call) for clear in named(calls, "clear")):
            continue
        if not promises.troubles(call.began, call.ended) and all(_is_over(each, call, promises) for each in others):
            yield Check("a free lock is granted", call.result is not None, (call,))
        if call.result:
            yield from _of_a_holder(call, promises)
            for other in answered(others, "hold"):
                yield from _of_a_rival(call, other, promises)


def _expiry(call, promises):
    """The earliest time at which the lock may end by itself."""
    _, ttl, renew, *_ = call.args
    error = promises.clock_error(call.ended)
    if renew and error < 0.5 and not promises.of_process(call, call.began, call.ended):
        return call.ended + ttl
    return call.began + ttl - 2 * error


def _of_a_holder(call, promises):
    _, ttl, renew, *_ = call.args
    held = call.result
    if held.left < _expiry(call, promises) and promises.neighbours(call, call, call.began, call.ended):
        yield Check("a holder keeps its lock", held.owned, (call,))
    renewed = _last_renewal(call, promises) if renew else held.entered
    if held.left > renewed + ttl + 2 * promises.clock_error(call.ended):
        yield Check("a lock expires", not held.owned, (call,))


def _last_renewal(call, promises):
    """The latest time at which a renewal may have reached the holder's replica."""
    held = call.result
    if promises.set_up.one_copy_per_host != "process":
        return held.left
    for stall in promises.of_process(call, held.left, held.left):
        is_lasting = (stall.kind, stall.process) == ("stall", "replica") and stall.ended >= held.left
        # Beside another fault, the stalled process may have been replaced.
        is_alone = promises.of_process(call, stall.began, held.left) == [stall]
        is_of_a_neighbour = held.entered > stall.began + LEASE_S  # it has granted the lock, and gets the renewals
        if is_lasting and is_alone and not is_of_a_neighbour:
            return max(held.entered, stall.began)
    return held.left


def _of_a_rival(call, other, promises):
    """The checks of another call, which was granted or refused after `call` had got the lock."""
    held = call.result
    decided = other.result.entered if other.result else other.ended
    if decided < held.entered:
        return
    claim = replace(call, ended=held.entered)
    expiry = None
    if promises.neighbours(call, other, call.began, decided):
        expiry = _expiry(call, promises)
    elif promises.must_see(other, claim):  # the claim has arrived, but perhaps no renewal
        expiry = call.began + call.args[1] - 2 * promises.clock_error(call.ended)
    if expiry is not None and other.began <= held.left:
        yield Check("a lock has one holder", not other.result or decided >= min(held.left, expiry), (call, other))
    is_ordered = expiry is not None or promises.is_later(other, claim)  # clocks order holders that have not met
    if other.result and held.token is not None and is_ordered and promises.clock_error(other.ended) < 1:
        yield Check("fencing tokens rise", other.result.token > held.token, (call, other))


def _is_over(other, call, promises):
    """Whether `other` can be no reason to refuse the lock to `call`. A cancelled one frees it too."""
    if other.began > call.ended or other.ended + other.args[1] + 1 + 2 * promises.clock_error(call.ended) < call.began:
        return True
    if other.is_cancelled:
        other = replace(other, ok=True, ended=other.ended + SPREAD_S)
    return not promises.troubles(other.began, other.ended) and promises.must_see(call, other)
