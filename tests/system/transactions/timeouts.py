"""Requests on two nodes save an order, and then read stale prices whose refreshes run into timeouts of PostgreSQL.

`python -m tests.system.transactions.timeouts django|sqlalchemy SOCKET_FOLDER SECONDS` prints what it found as JSON.
With a fourth argument, "blind", a stale value hides every error: orders must then be lost.
"""

import itertools
import json
import random
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext

from crdtcache import MISSING
from crdtcache.loading.misses import run_and_store
from crdtcache.loading.transactions import after_commit
from crdtcache.testing import LocalCluster
from crdtcache.timeouts import TIMEOUTS
from tests.system.transactions.contention import Django, SqlAlchemy

ROWS, THREADS = 10, 6
LEAST_STEPS = 40  # of each thread, however slow the machine is
FAILING_STATEMENTS = [
    "set local statement_timeout = 5; select pg_sleep(5)",
    "set local lock_timeout = 5; select pg_advisory_xact_lock(1)",
]


class Service:
    """The functions of one process."""

    def __init__(self, cache, database):
        self.database, self.own = database, threading.local()
        self.price = cache.cached(ttl="20ms", stale_ttl="1h", key="price:{row}")(self.read)
        self.changes = [
            cache.writes("price:{row}")(self.update),
            cache.invalidates(self.price)(self.update),
            cache.invalidates(self.price, keep_stale=True)(self.update),
        ]

    def read(self, row):
        rng = self.own.rng
        if rng.random() < 0.4:
            self.own.has_failed = True
            with self.database.savepoint() if rng.random() < 0.5 else nullcontext():
                for statement in rng.choice(FAILING_STATEMENTS).split(";"):
                    self.database.run(statement)
        return self.database.run(f"select price from item where id = {row}")

    def update(self, row, price):
        return self.database.run(f"update item set price = {price} where id = {row} returning price")

    def request(self, order):
        """Returns what became of it."""
        rng, self.own.has_failed = self.own.rng, False
        try:
            with self.database.transaction():
                if order is not None:
                    self.database.run(f"insert into orders values ({order})")
                    if rng.random() < 0.3:
                        rng.choice(self.changes)(rng.randrange(ROWS), order)
                self.price(rng.randrange(ROWS))
        except Exception as error:
            # Now and then, PostgreSQL reports a timeout as "canceling statement due to user request".
            if "canceling statement" not in str(error):
                raise
            return "refused"
        return "stood_in" if self.own.has_failed else "served"


def work(service, orders, seed, end):
    service.own.rng = rng = random.Random(seed)
    steps, outcomes = itertools.count(), []
    while next(steps) < LEAST_STEPS or time.monotonic() < end:
        order = next(orders) if rng.random() < 0.5 else None
        outcomes.append((order, service.request(order)))
    return outcomes


def main(kind, folder, seconds, blind=None):
    import psycopg

    database = {"django": Django, "sqlalchemy": SqlAlchemy}[kind](folder)
    TIMEOUTS.first_backoff_ms = TIMEOUTS.longest_backoff_ms = 5  # or nearly all calls would fall into a pause
    if blind:
        run_and_store.has_broken = lambda *_: False
    database.run("drop table if exists item, orders")
    database.run(f"create table item as select id, 0 as price from generate_series(0, {ROWS - 1}) as id")
    database.run("create table orders (id int)")
    holder = psycopg.connect(host=folder, user="postgres", autocommit=True)
    with holder, LocalCluster(2) as cluster, ThreadPoolExecutor(THREADS) as pool:
        holder.execute("select pg_advisory_lock(1)")
        services, orders = [Service(cache, database) for cache in cluster], itertools.count(1)
        end = time.monotonic() + float(seconds)
        outcomes = [*itertools.chain(*pool.map(lambda n: work(services[n % 2], orders, n, end), range(THREADS)))]
        rechecked = threading.Event()
        after_commit.later(rechecked.set)
        assert rechecked.wait(60)
        assert cluster.converged(60)
        truth, saved = dict(holder.execute("select * from item")), set(holder.execute("select id from orders"))
        cached = [(service.price.peek(row), truth[row]) for service in services for row in range(ROWS)]
    confirmed = {(order,) for order, outcome in outcomes if order is not None and outcome != "refused"}
    report = Counter({"refused": 0, "stood_in": 0, "confirmed": len(confirmed), "lost": len(confirmed - saved)})
    report.update(outcome for _, outcome in outcomes)
    report["cached"] = sum(value is not MISSING for value, _ in cached)
    report["wrong"] = sum(value is not MISSING and value != right for value, right in cached)
    print(json.dumps(report))


if __name__ == "__main__":
    main(*sys.argv[1:])
