"""An invalidation or a clear beats the loads that began before it, however slow they are (docs/cached.md).

`load` returns the revision of a row. `change` and `clear` raise it in the database, invalidate, and return it.
"""

from __future__ import annotations

from tests.swarm.clients import entry_point_of
from tests.swarm.entry_points import ENTRY_POINTS
from tests.swarm.history import Violation, answered


def requests(clients):
    random = clients.random
    clears = random.random() < 0.3
    # With clears there is one row, because the clears of others would remove a stale value before anybody reads it.
    only_row = "django-row" if clients.set_up.django else "node-row"
    for key in [only_row] if clears else clients.keys("load", "row", 4):
        entry_point = ENTRY_POINTS[entry_point_of(key)]
        loader = random.choice(entry_point.LOADERS)
        for at in clients.times(20 if clears else 12):
            if random.random() < 0.65:
                yield clients.request(at, "load", key, loader, random.choice([0.002, 0.2, 1, 2.5]))
            elif clears:
                yield clients.request(at, "clear", key)
            else:
                yield clients.request(at, "change", key, loader)
        yield from clients.at_the_end("load", key, loader, 0)


def violations(calls, promises):
    for read in answered(calls, "load"):
        loads = [call for call in calls if call.name == "load" and call.key == read.key]
        for change in answered(calls, "change", "clear", key=read.key):
            if read.result >= change.result or not promises.must_see(read, change, confirmed=True):
                continue
            # Clocks order a load and an invalidation of different processes, as they order two writes.
            doubt = 2 * promises.clock_error(change.ended)
            suspects = [load for load in loads if load.result == read.result or not load.ok]
            if not any(change.began - doubt <= load.began <= change.began for load in suspects):
                what = "a clear" if change.name == "clear" else "an invalidation"
                yield Violation(f"{what} beats an older load", (change, read))
