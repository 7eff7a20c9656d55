"""A revoked value is served for at most `partition_ttl` plus 3.5 s, whatever fails (docs/guarantees.md).

`authorize` and `revoke` are as `load` and `change`. Reads are rare, because each may replace a stale value.
"""

from tests.swarm.history import Check, answered
from tests.swarm.plan import PARTITION_TTL
from tests.swarm.workloads.loads import reuses

_BOUND_S = PARTITION_TTL + 3.5
_DOWN_S = 5  # no member is declared down sooner


def requests(clients):
    random = clients.random
    for key in clients.keys("authorize", "role", 8):
        loader = random.choice(["function", "namespace"])
        yield clients.request(round(random.uniform(0, 0.5), 3), "authorize", key, loader)
        revoke = clients.request(round(random.uniform(1, 6), 3), "revoke", key, loader)
        if random.random() < 0.8:
            revoke = clients.in_trouble(revoke)
        if random.random() < 0.4:  # which may block the link
            photo = (f"{key}-photo", random.randbytes(600).hex(), None, "one")
            yield revoke._replace(name="put", args=photo)
        yield revoke
        others = [host for host in clients.set_up.hosts if host != revoke.host]
        for after, share in (-0.5, 0.1), (_BOUND_S + random.uniform(0.1, 2), 0.6):
            if random.random() < share:
                read = clients.request(max(0, revoke.at + after), "authorize", key, loader)
                yield read._replace(host=random.choice(others))
        yield from clients.at_the_end("authorize", key, loader)


def checks(calls, promises):
    for read in answered(calls, "authorize"):
        yield from reuses(read, calls, promises)
        for revoke in answered(calls, "revoke", key=read.key):
            if _is_due(read, revoke, promises):
                yield Check("a revoked value ends in time", read.result[0] >= revoke.result, (revoke, read))


def _is_due(read, revoke, promises):
    margin = 2 * promises.clock_error(read.ended)
    if revoke.began - margin <= read.result[1] <= revoke.ended:  # clocks order a load and an invalidation
        return False
    if promises.must_see(read, revoke):
        return True
    if promises.in_outage(revoke):  # it is only queued, in a process that is no member
        return False
    return read.began > revoke.ended + margin + _BOUND_S and not _is_taken_for_ended(read, revoke, promises)


def _is_taken_for_ended(read, revoke, promises):
    """Whether a majority has loaded the value after a firewall had given it false evidence about the revoking host."""
    if promises.set_up.n < 3:
        return False
    rejects = [each for each in promises.troubles(read.began, read.ended) if each.kind == "reject"]
    return any(
        each.strikes(revoke.host) and not each.strikes(read.host) and read.result[1] > each.began + _DOWN_S
        for each in rejects
    )
