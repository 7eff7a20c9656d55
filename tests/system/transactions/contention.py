"""Eight threads on two nodes change, roll back and read 20 rows of PostgreSQL.

`python -m tests.system.transactions.contention django|sqlalchemy SOCKET_FOLDER SECONDS` prints what it found as JSON.
With a fourth argument, "blind", the cache does not see the transactions: the checks must then fail.
"""

import itertools
import json
import random
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

from crdtcache import MISSING
from crdtcache.loading.transactions import after_commit, tracking
from crdtcache.testing import LocalCluster

ROWS, THREADS = 20, 8
LEAST_STEPS = 80  # of each thread, however slow the machine is


class Undo(Exception):
    """Rolls a transaction or a savepoint back."""


class Django:
    def __init__(self, folder):
        import django
        from django.conf import settings

        database = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "postgres", "HOST": folder}
        settings.configure(DATABASES={"default": database})
        django.setup()
        from django.db import connection, transaction

        self.connection = connection
        self.transaction = self.savepoint = transaction.atomic

    def run(self, sql):
        with self.connection.cursor() as cursor:
            cursor.execute(sql)
            return cursor.fetchone()[0] if cursor.description else None


class SqlAlchemy:
    def __init__(self, folder):
        import sqlalchemy.orm

        from crdtcache.contrib.sqlalchemy import follow_sessions

        follow_sessions()
        self.text = sqlalchemy.text
        engine = sqlalchemy.create_engine(f"postgresql+psycopg://postgres@/postgres?host={folder}", pool_size=20)
        self.sessions, self.own = sqlalchemy.orm.sessionmaker(engine), threading.local()

    @contextmanager
    def transaction(self):
        with self.sessions.begin() as self.own.session:
            try:
                yield
            finally:
                del self.own.session

    def savepoint(self):
        return self.own.session.begin_nested()

    def run(self, sql):
        if not hasattr(self.own, "session"):
            with self.transaction():
                return self.run(sql)
        result = self.own.session.execute(self.text(sql))
        return result.scalar() if result.returns_rows else None


class Service:
    """The functions of one process."""

    def __init__(self, cache, database):
        def read(row):
            return database.run(f"select price from item where id = {row}")

        def update(row, price):
            return database.run(f"update item set price = {price} where id = {row} returning price")

        def by_hand(row, price):
            update(row, price)
            self.price.invalidate(row)

        self.price = cache.cached(ttl="1h", key="price:{row}", tags=["row:{row}"])(read)
        self.changes = [
            cache.writes("price:{row}")(update),
            cache.invalidates(self.price)(update),
            cache.invalidates(tags=["row:{row}"])(update),
            by_hand,
        ]


def work(service, database, prices, seed, end):
    """A price that will be rolled back is negative."""
    rng, counts = random.Random(seed), dict.fromkeys(("commits", "rollbacks", "reads", "dirty", "not_own"), 0)

    def read(row):
        counts["reads"] += 1
        counts["dirty"] += service.price(row) < 0

    def change(row, price):
        rng.choice(service.changes)(row, price)
        counts["not_own"] += service.price(row) != price
        time.sleep(rng.random() / 200)
        if price < 0:
            counts["rollbacks"] += 1
            raise Undo

    steps = itertools.count()
    while next(steps) < LEAST_STEPS or time.monotonic() < end:
        row, choice = rng.randrange(ROWS), rng.random()
        if choice < 0.5:
            read(row)
        elif choice < 0.7:
            with database.transaction():
                if choice < 0.6:
                    database.run("set transaction isolation level repeatable read")
                    database.run("select count(*) from item")
                    time.sleep(rng.random() / 100)
                read(row)
        else:
            with suppress(Undo), database.transaction():
                change(row, next(prices) * rng.choice([1, 1, -1]))
                if choice > 0.95:
                    with suppress(Undo), database.savepoint():
                        change(row, -next(prices))
                counts["commits"] += 1
    return counts


def main(kind, folder, seconds, blind=None):
    database = {"django": Django, "sqlalchemy": SqlAlchemy}[kind](folder)
    if blind:
        tracking.Transaction.enter = lambda _: None
    database.run("drop table if exists item")
    database.run(f"create table item as select id, 0 as price from generate_series(0, {ROWS - 1}) as id")
    with LocalCluster(2) as cluster, ThreadPoolExecutor(THREADS) as pool:
        cluster.latency("3ms")
        services, prices = [Service(cache, database) for cache in cluster], itertools.count(1)
        end = time.monotonic() + float(seconds)
        found = list(pool.map(lambda n: work(services[n % 2], database, prices, n, end), range(THREADS)))
        rechecked = threading.Event()
        after_commit.later(rechecked.set)
        assert rechecked.wait(60)
        assert cluster.converged(60)
        truth = [database.run(f"select price from item where id = {row}") for row in range(ROWS)]
        cached = [(service.price.peek(row), truth[row]) for service in services for row in range(ROWS)]
    report = {name: sum(counts[name] for counts in found) for name in found[0]}
    report["hits"] = sum(service.price.cache_info().hits for service in services)
    report["cached"] = sum(value is not MISSING for value, _ in cached)
    report["wrong"] = sum(value is not MISSING and value != right for value, right in cached)
    print(json.dumps(report))


if __name__ == "__main__":
    main(*sys.argv[1:])
