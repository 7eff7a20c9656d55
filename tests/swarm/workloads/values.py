"""The later write wins, a delete holds, an entry expires, and a value in use stays (docs/guarantees.md)."""

from __future__ import annotations

from tests.swarm.clients import entry_point_of
from tests.swarm.history import Violation, answered, named
from tests.swarm.plan import region_of


def requests(clients):
    random = clients.random
    for key in clients.keys("put", "value", 8):
        changes = random.choice([0, 0, 0.3, 0.6])
        expires = random.random() < 0.2 and entry_point_of(key) != "dogpile"
        for number, at in enumerate(clients.times(7)):
            if number and random.random() >= changes:
                yield clients.request(at, "get", key, sticky=True)
            elif number and random.random() < 0.3:
                yield clients.request(at, "delete", key)
            else:
                ttl = random.choice([1, 4, 3600]) if expires else None
                yield clients.request(at, "put", key, f"v{number}", ttl, sticky=True)
        yield from clients.at_the_end("get", key)


def violations(calls, promises):
    for read in answered(calls, "get"):
        puts = [put for put in named(calls, "put", key=read.key) if put.began <= read.ended]
        removals = named(calls, "delete", key=read.key) + named(calls, "clear")
        if read.result is None:
            yield from _of_a_miss(read, puts, removals, calls, promises)
        else:
            yield from _of_a_hit(read, puts, removals, promises)


def _of_a_hit(read, puts, removals, promises):
    source = next((put for put in puts if put.args[1] == read.result), None)
    if source is None:
        yield Violation("a read returns only what was written", (read,))
        return
    ttl = source.args[2]
    if ttl and read.began > source.ended + ttl + 1 + 2 * promises.clock_error(read.ended):
        yield Violation("an entry expires", (source, read))
    for write in puts + removals:
        if write.name == "clear" and _may_miss(write, source, promises):
            continue
        if promises.is_later(write, source) and promises.must_see(read, write, confirmed=write in removals):
            yield Violation("the later write wins", (source, write, read))


def _may_miss(clear, put, promises):
    """Beside a namespace, Django's clear misses a foreign key that is still on its way (docs/django.md)."""
    return promises.set_up.session_alias and put.entry_point != "django" and not promises.must_see(clear, put)


def _of_a_miss(read, puts, removals, calls, promises):
    seen = [put for put in puts if promises.must_see(read, put)]
    winners = [put for put in puts if not any(promises.is_later(other, put) for other in seen)]

    def must_be_there(put):
        ttl = put.args[2]
        if ttl and read.ended > put.began + ttl - 2 * promises.clock_error(read.ended):
            return False
        if any(promises.may_remove(removal, put, read) for removal in removals):
            return False
        if promises.set_up.maxsize is None:
            return promises.connected(read.host, read.host, read.began, read.ended)
        uses = [put, *(hit for hit in answered(calls, "get", key=read.key) if hit.result == put.args[1])]
        if read.entry_point in ("django", "dogpile"):  # they ask only their region for an evicted value
            uses = [use for use in uses if region_of(use.host) == region_of(read.host)]
        return any(promises.keeps(use, read, calls) for use in uses)

    if seen and all(map(must_be_there, winners)):
        yield Violation("a value in use stays", (*winners, read))
