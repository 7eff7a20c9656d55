"""Four classic bugs and their corrections, in a service that has a real database and never sleeps.

`python -m tests.system.testing.classic_bugs 200` prints the seeds that fail for each.
"""

import sqlite3
import sys
from contextlib import chdir, closing
from tempfile import TemporaryDirectory

from crdtcache import Node
from crdtcache.testing import Simulation
from crdtcache.testing.simulation.faults import FAULTS

ITEMS = range(10)


def query(sql, *values):
    with closing(sqlite3.connect("shop.db")) as db, db:
        db.execute("PRAGMA synchronous = OFF")
        rows = db.execute(sql, values).fetchall()
    return rows[0][0] if rows else None


def reset():
    query("CREATE TABLE IF NOT EXISTS item (id PRIMARY KEY, price, fence)")
    for item in ITEMS:
        query("REPLACE INTO item VALUES (?, 0, 0)", item)


def stored_price(item):
    return query("SELECT price FROM item WHERE id = ?", item)


class Shop:
    def __init__(self, cache):
        self.cache = cache
        self.sessions = cache

    def price(self, item):
        return self.cache.get_or_set(item, lambda: stored_price(item), ttl="1h")

    def change(self, item):
        query("UPDATE item SET price = 1 WHERE id = ?", item)
        self.cache.delete(item)
        return self.cache.wait_replicated().ok

    def raise_price(self):
        with self.cache.lock("lock", ttl=30, timeout=5) as lock:
            price = query("UPDATE item SET fence = ?1 WHERE id = 0 AND fence < ?1 RETURNING price", lock.token)
            if price is None:
                return False
            return query("UPDATE item SET price = ? WHERE id = 0 AND fence = ? RETURNING 1", price + 1, lock.token)

    def log_in(self, user):
        self.sessions[user] = True
        self.cache["latest user"] = user
        return self.cache.wait_replicated().ok


class GetThenSet(Shop):
    def price(self, item):
        if (price := self.cache.get(item)) is None:
            price = stored_price(item)
            self.cache.set(item, price, ttl="1h")
        return price


class LocalInvalidation(Shop):
    def change(self, item):
        query("UPDATE item SET price = 1 WHERE id = ?", item)
        self.cache.evict(item)
        return True


class NoFencing(Shop):
    def raise_price(self):
        with self.cache.lock("lock", ttl=30, timeout=5):
            return query("UPDATE item SET price = ? WHERE id = 0 RETURNING 1", stored_price(0) + 1)


class LateStart(Shop):
    """The node of its sessions starts at its first use, so an idle host takes nothing over in a deploy."""

    def __init__(self, cache):
        self.cache = cache
        self._sessions = Node.from_env(cluster="sessions")

    @property
    def sessions(self):
        self._sessions.start().wait_ready()
        return self._sessions


def no_price_is_stale(sim):
    reset()
    changes = []
    for item in ITEMS:
        sim.request("price", item, after=1)
        changes.append(sim.request("change", item, after=1))
    sim.settle()
    assert all(sim.call("price", *each.args) == 1 for each in changes if each.result), "the bug"


def no_raise_is_lost(sim):
    reset()
    calls = [sim.request("raise_price", after=1) for _ in range(20)]
    sim.settle()
    assert stored_price(0) >= sum(bool(call.result) for call in calls), "the bug"


def no_session_is_lost(sim):
    calls = [sim.request("log_in", user, after=1) for user in range(20)]
    sim.settle()
    assert all(sim.call("sessions.fetch", *call.args) for call in calls if call.result), "the bug"


BUGS = {
    GetThenSet: no_price_is_stale,
    LocalInvalidation: no_price_is_stale,
    NoFencing: no_raise_is_lost,
    LateStart: no_session_is_lost,
}
TESTS = list(dict.fromkeys(BUGS.values()))


def failing_seeds(service, test, seeds):
    """With the faults of `chaos`, but without the time that its shrinking takes."""
    for seed in range(seeds):
        try:
            with Simulation(service, seed=seed, faults=FAULTS) as sim:
                test(sim)
        except AssertionError as error:
            if str(error) != "the bug":
                raise
            yield seed


def main(seeds):
    with TemporaryDirectory() as folder, chdir(folder):
        for service, test in BUGS.items():
            print(service.__name__, "in 20 seeds:", list(failing_seeds(service, test, 20)), flush=True)
        for test in TESTS:
            print(f"Shop, {test.__name__}, in {seeds} seeds:", list(failing_seeds(Shop, test, seeds)), flush=True)


if __name__ == "__main__":
    main(int(sys.argv[1]))
