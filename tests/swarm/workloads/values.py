"""The later write wins, a delete holds, an entry expires, and a value in use stays (docs/guarantees.md)."""

from math import inf

from tests.swarm.clients import entry_point_of
from tests.swarm.entry_points import ENTRY_POINTS
from tests.swarm.history import Check, answered, named
from tests.swarm.keeping import Keeping
from tests.swarm.plan import RESTARTS
from tests.swarm.promises import SPREAD_S


def requests(clients):
    for key in clients.keys("put", "value", 8):
        yield from _of_a_key(clients, key)
    for key in clients.keys("touch", "ticket", 1):
        first, *later = clients.times(7)
        yield clients.request(first, "put", key, "v0", 4, "one")
        for at in later:
            name, argument = clients.random.choice([("touch", 4), ("get", "one")])
            yield clients.request(at, name, key, argument)
        yield from clients.at_the_end("get", key, "one")


def _of_a_key(clients, key):
    random = clients.random
    ways = ENTRY_POINTS[entry_point_of(key)]
    changes = random.choice([0, 0, 0.3, 0.6])
    expires = random.random() < 0.2 and entry_point_of(key) != "dogpile"
    # Large values have paths of their own: on disk, in shared memory and on a choked link.
    size = random.choice([0, 0, 0, 0, 600, 0 if clients.set_up.max_bytes else 40_000])
    for number, at in enumerate(clients.times(6)):
        if number and random.random() >= changes:
            yield clients.request(at, "get", key, random.choice(ways.READS), sticky=True)
            continue
        if number and random.random() < 0.4:
            write = clients.request(at, "delete", key, random.choice(["one", "many"]))
        else:
            ttl = random.choice([1, 4, 3600]) if expires else None
            value = f"v{number} {random.randbytes(size).hex()}".strip()
            write = clients.request(at, "put", key, value, ttl, random.choice(ways.WRITES), sticky=True)
        yield from clients.echoed(clients.may_hang_up(write), "get", random.choice(ways.READS))
    yield from clients.at_the_end("get", key, "one")


def checks(calls, promises):
    keeping = Keeping(calls, promises)
    for read in answered(calls, "get"):
        own = [call for call in calls if call.began <= read.ended and (call.key == read.key or call.name == "clear")]
        if read.result is not None:
            yield from _of_a_hit(read, own, promises)
            yield from _beside_other_hits(read, own, promises)
        puts = named(own, "put")
        seen = [put for put in puts if promises.must_see(read, put)]
        if not seen or promises.may_have_dropped_a_folder(read):
            continue
        winners = [put for put in puts if not any(promises.is_later(other, put) for other in seen)]
        if read.args[1].startswith("plain") and any(_hides_the_former_value(put, own, read) for put in puts):
            continue
        if all(_must_be_there(put, read, own, promises, keeping) for put in winners):
            yield Check("a value in use stays", read.result is not None, (*winners, read), keeping.is_full(read))


def _of_a_hit(read, own, promises):
    source = next((put for put in named(own, "put") if put.args[1] == read.result), None)
    yield Check("a read returns only what was written", source is not None, (read,))
    if source is None:
        return
    if ttl := source.args[2]:
        extended = max(call.ended for call in [source, *named(own, "touch")])
        holds = read.began <= extended + ttl + 1 + 2 * promises.clock_error(read.ended)
        yield Check("an entry expires", holds, (source, read))
    for write in named(own, "put", "delete", "clear"):
        if _has_seen(read, write, own, promises) and not _leaves(write, source):
            yield Check("the later write wins", not promises.is_later(write, source), (source, write, read))
        if write.name != "clear" and promises.follows(read, write):
            yield Check("a confirmed write holds", not promises.follows(write, source), (source, write, read))


def _beside_other_hits(read, own, promises):
    """Whichever of two writes has won, the processes that have seen both agree on it."""
    puts = {put.args[1]: put for put in named(own, "put")}
    if read.result not in puts:
        return
    for other in answered(own, "get"):
        if other is read or other.result not in puts:
            continue
        # The successor of a process is held to those of its values that must have outlived the restart.
        inherits = _follows_in_its_place(read, other) and promises.must_see(read, puts[other.result])
        if inherits or _follows_in_its_process(read, other, promises):
            is_older = promises.is_later(puts[other.result], puts[read.result])
            yield Check("a process reads no older value than before", not is_older, (other, read))
        if _has_seen(read, puts[other.result], own, promises) and _has_seen(other, puts[read.result], own, promises):
            yield Check("nodes converge", read.result == other.result, (other, read))


def _has_seen(read, write, own, promises):
    """Whether `write` has reached the process of `read`. No fault exempts a process that has returned it."""
    if promises.must_see(read, write) or promises.must_see_or_miss(read, write):
        return True
    if write.name != "put" or promises.clock_error(read.ended) > 1:
        return False
    hits = [hit for hit in answered(own, "get") if hit.result == write.args[1] and hit.ended < read.began]
    return any(_follows_in_its_process(read, hit, promises) for hit in hits)


def _follows_in_its_place(read, other):
    return (read.host, read.worker) == (other.host, other.worker) and read.began >= other.ended


def _follows_in_its_process(read, other, promises):
    if not _follows_in_its_place(read, other):
        return False
    stops = promises.of_process(read, other.began, read.ended)
    return not any(each.kind in RESTARTS and each.ended >= other.began for each in stops)


def _leaves(write, put):
    """Django's clear removes only the keys of Django."""
    return write.name == "clear" and write.entry_point == "django" and not put.entry_point.endswith("django")


def _hides_the_former_value(put, own, read):
    """Whether `put` is a large value that is on its way to `read`, and has met another write (docs/regions.md)."""
    hits = [hit for hit in answered(own, "get") if hit.result == put.args[1] and hit.ended <= read.began]
    has_come = read.process in [call.process for call in (put, *hits)]
    is_large = isinstance(put.args[1], bytes)  # the plans write all other values as text
    rivals = [each for each in named(own, "put") if each.began <= put.ended and put.began <= each.ended]
    return is_large and not has_come and read.began < put.ended + SPREAD_S and len(rivals) > 1


def _must_be_there(put, read, own, promises, keeping):
    if read.ended > _expiry(put, own, promises) - 2 * promises.clock_error(read.ended):
        return False
    if any(promises.may_remove(removal, put, read) for removal in named(own, "delete", "clear")):
        return False
    if read.args[1].startswith("plain") and (keeping.is_full(read) or promises.in_outage(read)):
        return False  # such a lookup waits for neither
    return keeping.keeps(put, [hit for hit in answered(own, "get") if hit.result == put.args[1]], read)


def _expiry(put, own, promises):
    """The earliest time at which any process may find the entry expired."""
    ttl = put.args[2] or inf
    expiry = put.began + ttl
    for touch in answered(own, "touch"):
        if touch.result and touch.ended + SPREAD_S < expiry and promises.is_calm(touch.began, touch.began + ttl):
            expiry = max(expiry, touch.began + ttl)
    return expiry
