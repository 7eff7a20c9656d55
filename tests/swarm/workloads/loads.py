"""An invalidation or a clear beats the loads that began before it, however slow they are (docs/cached.md).

`load` returns the revision of a row, and the time of its query. `change` and `clear` raise the revision in the
database, invalidate, and return it.
"""

from __future__ import annotations

from tests.swarm.clients import entry_point_of
from tests.swarm.entry_points import ENTRY_POINTS
from tests.swarm.history import Check, answered, named
from tests.swarm.promises import SPREAD_S


def requests(clients):
    random = clients.random
    clears = random.random() < 0.25
    # With clears there is one row, because the clears of others would remove a stale value before anybody reads it.
    only_row = "django-row" if clients.set_up.django else "node-row"
    for key in [only_row] if clears else clients.keys("load", "row", 4):
        entry_point = ENTRY_POINTS[entry_point_of(key)]
        loaders = sharing_invalidations(entry_point.LOADERS, random.choice(entry_point.LOADERS))
        for at in clients.times(20 if clears else 10):
            loader = random.choice(loaders)
            if random.random() < 0.65:
                yield clients.impatient(clients.request(at, "load", key, loader, random.choice([0.002, 0.2, 1, 2.5])))
            elif clears:
                yield clients.request(at, "clear", key)
            else:
                yield from clients.echoed(clients.request(at, "change", key, loader), "load", loader, 0.002)
        for loader in loaders:
            yield from clients.at_the_end("load", key, loader, 0)


def sharing_invalidations(loaders, loader):
    """Those of `loaders` whose results a `change` by `loader` invalidates. One may be built from a hit of another."""
    if not loader.endswith("tag"):
        return [loader]
    return [each for each in loaders if each.endswith("tag")]


def checks(calls, promises):
    for read in answered(calls, "load"):
        yield from reuses(read, calls, promises)
        revision, queried = read.result
        for change in answered(calls, "change", "clear", key=read.key):
            # Clocks order a load and an invalidation of different processes, as they order two writes.
            is_a_tie = 0 <= change.began - queried <= 2 * promises.clock_error(change.ended)
            if promises.must_see(read, change) and not is_a_tie:
                what = "a clear" if change.name == "clear" else "an invalidation"
                yield Check(f"{what} beats an older load", revision >= change.result, (change, read))


def reuses(read, calls, promises):
    """A healthy cache with room does not repeat a query. Otherwise one that stores nothing would pass."""
    if promises.set_up.fills or not promises.is_calm(0, read.ended):
        return
    earlier = [call for call in calls if call.began <= read.ended and call is not read]
    loads = named(earlier, read.name, key=read.key)
    if not loads or not all(promises.must_see(read, load) for load in loads):
        return
    last = loads[-1]
    if last.args[1:2] != read.args[1:2]:  # it was that of another function
        return
    changes = [call for call in named(earlier, "change", "revoke") if call.key == read.key or "namespace" in call.args]
    rivals = [*loads[:-1], *changes, *named(earlier, "clear")]
    if all(rival.ended + SPREAD_S < last.began for rival in rivals):
        yield Check("a result is reused", read.result[1] < read.began, (last, read))
