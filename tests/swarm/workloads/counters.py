"""The increments of all nodes add up, also in a partition (docs/counters.md).

Each increment is another power of four, so the digits of a sum say how often it has counted.
"""

from tests.swarm.history import Check, answered, named

_BASE = 4


def requests(clients):
    for key in clients.keys("incr", "counter", 2):
        for number, at in enumerate(clients.times(14)):
            if clients.random.random() < 0.7:
                yield clients.may_hang_up(clients.request(at, "incr", key, _BASE**number))
            else:
                yield clients.request(at, "count", key)
        yield from clients.at_the_end("count", key)


def checks(calls, promises):
    clears = named(calls, "clear")
    for read in answered(calls, "count"):
        total = read.result or 0
        made = [incr for incr in named(calls, "incr", key=read.key) if incr.began <= read.ended]
        counted = [incr for incr in made if total // incr.args[1] % _BASE]
        yield Check("an increment counts at most once", total == sum(incr.args[1] for incr in counted), (read,))
        if _is_of_an_outage(read, counted, promises):
            continue
        for incr in made:
            if promises.may_be_sent_to_a_dead_replica(incr) or promises.may_wait_at_a_paused_replica(incr, read):
                continue
            if promises.must_see(read, incr) and not any(promises.may_remove(clear, incr, read) for clear in clears):
                yield Check("increments add up", incr in counted, (incr, read))


def _is_of_an_outage(read, counted, promises):
    """In an outage a follower has only what it has counted itself (docs/waiting.md)."""
    return promises.in_outage(read) and all((incr.host, incr.worker) == (read.host, read.worker) for incr in counted)
