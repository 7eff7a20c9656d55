"""Seeded programs leave the same database and raise the same errors with `attach` as with plain SQLAlchemy.

A GET and an async job may instead be refused. The database is then as if the program had ended there. They change rows
without care, but lock before they copy a value to another row. A POST and a sync job are never refused, and other
sessions change their rows and collections while they run. ATTACH_SEEDS sets the number of seeds.
"""

import asyncio
import gc
import os
import random
from contextlib import nullcontext, suppress

import pytest

from crdtcache import ConfigError, Node
from tests.extras import needed
from tests.system.transactions.serving import serving

sa = needed("sqlalchemy")
orm = needed("sqlalchemy.orm")
aio = needed("sqlalchemy.ext.asyncio")
contrib = needed("crdtcache.contrib.sqlalchemy")
shop = needed("tests.system.transactions.shop")

# The lock "join" of a firm is such a product on purpose.
pytestmark = pytest.mark.filterwarnings("ignore:SELECT statement has a cartesian product")

SEEDS = int(os.environ.get("ATTACH_SEEDS", "12"))
COMPUTING = ["charge", "charge", "note", "annotate", "update", "undo"]
OTHERS = ["get", "get", "get", "lock", "flush", "drop", "commit", "rollback", "bonus", "race"]
#: These need no lock before them. Each gets a transaction of its own.
UNLOCKED = ["reset", "annotate", "flush_as_lock", "merge", "add_order"]
OF_REQUESTS = [*COMPUTING, "get", "get", "lock", "flush", "drop", "commit", "rollback", "bonus", "reset", "note"]
OF_REQUESTS += ["give_up", "take_over", "check_out", "check_out_a_copy", "delete", "insert", "query", *["meddle"] * 5]
NO_WAITING = {
    "sqlite": "pragma busy_timeout = 0",
    "postgresql": "set local lock_timeout = 30",
    "mysql": "set innodb_lock_wait_timeout = 0",
}


def plan(seed):
    """Whether the cache is stale, the rows that it has, the options of the session, and the steps."""
    draw = random.Random(seed)
    is_stale = seed % 2 == 1
    rows = draw.sample(shop.ROWS, 3)
    steps = []
    for _ in range(draw.randint(3, 9)):
        row = draw.choice(rows)
        names = [draw.choice(COMPUTING + OTHERS)]
        if is_stale and (names[0] in ("note", "race") or draw.random() < 0.4):
            before = draw.choice([["get", "lock"], ["lock"], ["get", "drop", "lock"], ["lock_between"]])
            names = [*before, draw.choice([*COMPUTING, "bonus"])]
        if names == ["race"]:
            names = ["see_wallet", "race", "charge_as_seen"]
        steps += [(name, row, draw.choice(sorted(shop.LOCKS))) for name in names]
    for name in draw.sample(UNLOCKED, draw.choice([0, 0, 1])):
        steps[:0] = [(name, draw.choice(rows), draw.choice(sorted(shop.LOCKS))), ("close", None, None)]
    options = {"autoflush": draw.random() < 0.7, "expire_on_commit": draw.random() < 0.5}
    return is_stale, [row for row in rows if draw.random() < 0.85], options, steps


def plan_of_request(seed):
    """As `plan`. Three of four caches are stale."""
    draw = random.Random(seed)
    rows = draw.sample(shop.ROWS, 3)
    steps = []
    for name in draw.choices(OF_REQUESTS, k=draw.randint(4, 12)):
        form = draw.randrange(len(shop.MEDDLING)) if name == "meddle" else draw.choice(sorted(shop.LOCKS))
        steps.append((name, draw.choice(rows), form))
    options = {"autoflush": draw.random() < 0.7, "expire_on_commit": draw.random() < 0.5}
    return seed % 4 > 0, [row for row in rows if draw.random() < 0.85], options, steps


class Program:
    """Runs steps in one session. Attributes are read outside of `call`, where an `AsyncSession` cannot load them."""

    plan = staticmethod(plan)
    method = None

    def __init__(self, engine, options, cache, *, is_stale):
        self.is_async = isinstance(engine, aio.AsyncEngine)
        self.session = (aio.AsyncSession if self.is_async else orm.Session)(engine, **options)
        self.cache = cache
        self.is_stale = is_stale
        self.held = {}
        self.receipts = 0
        self.lock_form = None
        self.refused_at = None

        async def load(model, number):
            return await self.call(lambda session: session.execute(shop.query(model, number)).scalar_one())

        self.load = load if cache is None else cache.cached(key=lambda model, number: f"{model}{number}")(load)

    async def call(self, function, *arguments):
        if self.is_async:
            return await self.session.run_sync(function, *arguments)
        return function(self.session, *arguments)

    async def run(self, steps):
        """The errors, each with the number of its step. A refusal ends the program."""
        errors = []
        for number, (name, row, self.lock_form) in enumerate(steps):
            try:
                await getattr(self, name)(row)
            except orm.exc.StaleDataError:
                errors.append((number, "StaleDataError"))
                await self.rollback(row)
            except ConfigError:
                self.refused_at = number
                break
        return errors

    def hold(self, row, loaded):
        self.held[row] = loaded if self.cache is None else contrib.attach(self.session, loaded)
        return self.held[row]

    async def get(self, row):
        return self.hold(row, await self.load(*row))

    async def own(self, row):
        return self.held.get(row) or await self.get(row)

    async def lock(self, row):
        if self.lock_form == "refresh":
            await self.flush(row)  # or it would discard a change
        await self.call(shop.LOCKS[self.lock_form], *row)

    async def lock_between(self, row):
        loaded = await self.load(*row)
        await self.lock(row)
        self.hold(row, loaded)

    async def charge(self, row):
        (await self.own(row)).amount -= 1

    async def note(self, row):
        self.receipts += 1
        self.session.add(shop.Receipt(id=self.receipts, text=str(shop.describe(await self.own(row)))))

    async def annotate(self, row):
        if isinstance(own := await self.own(row), shop.Account):
            notes = own.notes
            await self.lock(row)
            notes[str(len(notes))] = own.amount

    async def reset(self, row):
        """Assign the amount with which the row began, and which a stale cache still has."""
        if row[0] is not shop.Wallet:  # its outdated version would be refused
            (await self.own(row)).amount = row[1] if row[0] is shop.Order else 10 * row[1]

    async def flush_as_lock(self, row):
        if isinstance(own := await self.own(row), shop.Account):
            own.notes = {"busy": 1}
            await self.flush(row)
            await self.note(row)

    async def merge(self, row):
        own = await self.own(row)
        await self.call(orm.Session.close)
        self.held[row] = await self.call(lambda session: session.merge(own, load=False))
        await self.lock(row)
        await self.charge(row)

    async def add_order(self, row):
        if isinstance(own := await self.own(row), shop.Account):
            self.session.add(shop.Order(id=9, amount=6, account_id=own.id))
            await self.lock(row)
            await self.note(row)

    async def close(self, row):
        await self.commit(row)
        await self.call(orm.Session.close)

    async def bonus(self, row):
        """Change the row in a function that keeps no reference to it."""

        def add(session):
            session.get(*row).amount += 50
            session.flush()

        await self.call(add)

    async def update(self, row):
        model = shop.base_of(row[0])
        if model is not shop.Order:  # plain SQLAlchemy would keep the old total
            await self.flush(row)
            await self.call(orm.Session.execute, sa.update(model).filter_by(id=row[1]).values(amount=model.amount + 5))

    async def undo(self, row):
        savepoint = await self.call(orm.Session.begin_nested)
        await self.charge(row)
        await self.flush(row)
        await self.call(lambda _: savepoint.rollback())
        await self.drop(row)

    async def see_wallet(self, row):
        await self.rollback(row)
        self.seen = (await self.get((shop.Wallet, 1))).amount

    async def race(self, _row):
        await self.call(run_apart, ["update shop_wallet set amount = amount + 9, version = version + 1 where id = 1"])
        self.invalidate()

    async def charge_as_seen(self, row):
        """Compute from a wallet that another session has changed meanwhile, and lock another row before the flush."""
        await self.lock((shop.Wallet, 2) if row[0] is shop.Wallet else row)
        self.held[shop.Wallet, 1].amount = self.seen - 1
        await self.flush(row)

    async def flush(self, _row):
        await self.call(orm.Session.flush)

    async def drop(self, _row):
        self.held.clear()
        gc.collect(0)

    async def commit(self, _row):
        await self.call(orm.Session.commit)
        self.held.clear()
        self.invalidate()

    async def rollback(self, _row):
        await self.call(orm.Session.rollback)
        self.held.clear()

    def invalidate(self):
        if self.cache is not None and not self.is_stale:
            self.cache.clear()


class Get(Program):
    method = "GET"


class Request(Program):
    """A POST. Its answer lists the errors, and what each step has left in the objects that it holds."""

    plan = staticmethod(plan_of_request)
    method = "POST"

    async def run(self, steps):
        answer = []
        for name, row, self.lock_form in steps:
            try:
                await getattr(self, name)(row)
                answer.append(await self.call(lambda _: [shop.describe(each) for each in self.held.values()]))
            # An order may have lost its account, or be deleted already, of which SQLAlchemy warns.
            except (sa.exc.SQLAlchemyError, sa.exc.SAWarning, AttributeError) as error:
                answer.append(type(error).__name__)
                await self.rollback(row)
        return answer

    def hold(self, row, loaded):
        if super().hold(row, loaded) is None:  # where the query finds no row, `attach` gives None
            raise sa.exc.NoResultFound
        return self.held[row]

    async def account(self, row):
        return await self.own(row if issubclass(row[0], shop.Account) else (shop.Account, 1))

    async def give_up(self, row):
        """Change a collection that was taken before a query flushed."""
        account = await self.account(row)
        account.amount += 1
        orders = account.orders
        first = await self.call(lambda session: session.query(shop.Order).order_by(shop.Order.id).first())
        if first in orders:
            orders.remove(first)

    async def take_over(self, row):
        (await self.account(row)).orders.append(await self.own((shop.Order, 3)))

    async def check_out(self, row, through=iter):
        account = await self.account(row)
        for order in through(account.orders):
            await self.call(shop.LOCKS["column"], shop.Order, order.id)
            account.amount -= order.amount
        account.orders.clear()

    async def check_out_a_copy(self, row):
        await self.check_out(row, list)

    async def delete(self, row):
        await self.call(orm.Session.delete, await self.own(row))
        del self.held[row]

    async def insert(self, _row):
        self.receipts += 1
        self.session.add(shop.Order(id=100 + self.receipts, amount=6, account_id=1))

    async def query(self, _row):
        """Compute from the rows of a query that knows nothing of the cache."""
        for order in await self.call(lambda session: session.query(shop.Order).order_by(shop.Order.id).all()):
            order.amount += 1

    async def meddle(self, _row):
        """Let another session commit a change, unless this one has locked it out."""
        timeout = NO_WAITING[self.session.bind.name]
        with suppress(sa.exc.DBAPIError):
            await self.call(run_apart, [timeout, shop.MEDDLING[self.lock_form]])


class SyncJob(Request):
    """Its cached function hits, and `attach` reads the rows."""

    method = None


def run_apart(session, statements):
    with session.bind.begin() as connection:
        for statement in statements:
            connection.exec_driver_sql(statement)


def dump(session):
    return [session.execute(table.select().order_by(table.c.id)).all() for table in shop.Base.metadata.sorted_tables]


async def outcome(kind, engine, seed, cache, end=None):
    """The step at which the program was refused, its answer, and the database. It runs the steps before `end`."""
    is_stale, cached_rows, options, steps = kind.plan(seed)
    program = kind(engine, options, cache, is_stale=is_stale)
    try:
        await program.call(run_apart, shop.RESET)
        for row in cached_rows if cache is not None else ():
            await program.load(*row)
            await program.call(orm.Session.close)
            assert program.load.peek(*row) is not None
        await program.call(run_apart, shop.OUTDATE if is_stale else [])
        gc.disable()  # a collection takes rows out of the session, so only the plan may start one
        with serving(kind.method) if kind.method else nullcontext():
            answer = await program.run([*steps, ("commit", None, None)][:end])
        await program.rollback(None)
        return program.refused_at, answer, await program.call(dump)
    finally:
        gc.enable()
        await program.call(orm.Session.close)


async def differences(kind, url):
    is_async = sa.engine.make_url(url).get_dialect().is_async
    engine = aio.create_async_engine(url) if is_async else sa.create_engine(url)
    if engine.name == "sqlite":
        pool = engine.sync_engine.pool if is_async else engine.pool
        sa.event.listen(pool, "connect", lambda connection, _: connection.cursor().execute("pragma synchronous = off"))
        sa.event.listen(pool, "connect", lambda connection, _: connection.create_function("get_lock", 1, abs))
    admin = Program(engine, {}, None, is_stale=False)
    await admin.call(lambda session: shop.Base.metadata.create_all(session.bind))
    found = {}
    refused = 0
    try:
        for seed in range(SEEDS):
            refused_at, *cached = await outcome(kind, engine, seed, Node())
            _, *plain = await outcome(kind, engine, seed, None, end=refused_at)
            refused += refused_at is not None
            if cached != plain:
                found[seed] = f"{kind.plan(seed)}\nplain:  {plain}\ncached: {cached}"
    finally:
        await admin.call(lambda session: session.bind.dispose())
    return found, refused


MARIADB = pytest.param("pymysql", marks=pytest.mark.long)
SYNC_DRIVERS = ["pysqlite", "psycopg", MARIADB]
DRIVERS = [*SYNC_DRIVERS, "aiosqlite", "asyncpg"]


@pytest.mark.parametrize("driver", DRIVERS)
def test_a_get_ends_as_it_does_without_the_cache_or_is_refused(driver, request, tmp_path):
    assert 0 < compare(Get, driver, request, tmp_path) < SEEDS


@pytest.mark.parametrize("driver", ["aiosqlite", "asyncpg"])
def test_so_does_an_async_job(driver, request, tmp_path):
    assert 0 < compare(Program, driver, request, tmp_path) < SEEDS


@pytest.mark.parametrize("driver", SYNC_DRIVERS)
@pytest.mark.parametrize("kind", [Program, SyncJob])
def test_a_sync_job_is_never_refused(kind, driver, request, tmp_path):
    assert compare(kind, driver, request, tmp_path) == 0


@pytest.mark.parametrize("driver", DRIVERS)
def test_a_request_that_may_write_ends_as_it_does_without_the_cache(driver, request, tmp_path):
    assert compare(Request, driver, request, tmp_path) == 0


def compare(kind, driver, request, tmp_path):
    """Fail if a program differs. Returns the number of those that were refused."""
    needed("sqlite3" if driver == "pysqlite" else driver)
    contrib.follow_sessions()
    if driver.endswith("sqlite"):
        url = f"sqlite+{driver}:///{tmp_path}/shop.db"
    elif driver == "pymysql":
        url = request.getfixturevalue("mariadb")
    else:
        url = f"postgresql+{driver}://postgres@/postgres?host={request.getfixturevalue('postgres')}"
    found, refused = asyncio.run(differences(kind, url))
    if found:
        pytest.fail(f"{len(found)} of {SEEDS} seeds differ: {list(found)}\n{min(found.values(), key=len)}")
    return refused
