"""The connection says whether a transaction of SQLAlchemy is open, and each thread of a request counts."""

import asyncio
import gc
from contextlib import ExitStack, suppress

import pytest

from crdtcache import MISSING, Node
from crdtcache.loading.refresh.caller_state import variables
from crdtcache.loading.transactions.tracking import Transaction, current
from crdtcache.testing import FakeClock
from tests.extras import needed
from tests.system.transactions.serving import serving
from tests.system.transactions.test_sqlalchemy import Base, Item, apart

sa, orm = needed("sqlalchemy"), needed("sqlalchemy.orm")
PRICE = sa.select(Item.price).where(Item.id == 1)
RAISE = sa.update(Item).values(price=8)


@pytest.fixture
def engine(tmp_path):
    engine = sa.create_engine(f"sqlite:///{tmp_path}/shop.db")
    Base.metadata.create_all(engine)
    with engine.begin() as connection:
        connection.execute(sa.insert(Item).values(id=1, price=7))
    yield engine
    engine.dispose()


@pytest.fixture
def cache():
    return Node()


@pytest.fixture
def price(cache, engine):
    @cache.cached(key="price", ignore=["runner"])
    def price(runner=None):
        with engine.connect() as own:
            return (runner or own).scalar(PRICE)

    return price


def begin_by_hand(engine):
    """The recipe of SQLAlchemy's manual for SQLite."""
    sa.event.listen(engine, "connect", lambda driver, _: setattr(driver, "isolation_level", None))
    sa.event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
    engine.dispose()


@pytest.mark.parametrize("removal", ["invalidate", "delete"])
@pytest.mark.parametrize("is_first", [False, True], ids=["after the write", "before it"])
@pytest.mark.parametrize("way", ["connection", "BEGIN by hand", "bind", "binds", "savepoint"])
def test_a_removal_is_repeated_when_the_connection_commits(engine, cache, price, way, is_first, removal):
    remove = price.invalidate if removal == "invalidate" else lambda: cache.delete("price")
    if way == "BEGIN by hand":
        begin_by_hand(engine)
    with engine.begin() as connection:
        sessions = {
            "bind": orm.Session(connection),
            "binds": orm.Session(binds={Item: connection}),
            "savepoint": orm.Session(connection, join_transaction_mode="create_savepoint"),
        }
        if way == "savepoint":
            connection.execute(sa.insert(Item).values(id=2))  # or SQLite would commit at its release
        if is_first:
            remove()
        sessions.get(way, connection).execute(RAISE)
        if not is_first:
            remove()
        if way in sessions:
            sessions[way].commit()
        assert apart(price) == 7
    assert price() == 8


def has_written_or_locked():
    return any(each.is_dirty() or each.has_locked for each in current())


def test_a_row_that_a_connection_rolls_back_is_not_stored(engine, price):
    with engine.connect() as connection:
        connection.execute(RAISE)
        assert (price(connection), has_written_or_locked()) == (8, True)
    assert (price(), has_written_or_locked()) == (7, False)


@pytest.mark.parametrize("is_flushed", [False, True])
@pytest.mark.parametrize("end", ["commit", "rollback", "close"])
def test_a_save_in_a_bound_session_waits_for_the_connection(engine, cache, end, is_flushed):
    @cache.writes("price")
    def save(session):
        session.get(Item, 1).price = 8
        if is_flushed:
            session.flush()
        return 8

    with engine.connect() as connection:
        connection.begin()
        with orm.Session(connection) as session:
            save(session)
            session.commit()
        assert "price" not in cache
        getattr(connection, end)()
    assert cache.get("price") == (8 if end == "commit" else None)


def test_a_failed_statement_of_a_connection_keeps_a_save_out(engine, cache):
    with engine.begin() as connection:
        cache.writes("price")(lambda used: used.execute(RAISE) and 8)(connection)
        with suppress(sa.exc.DBAPIError):
            connection.execute(sa.text("select * from nowhere"))
    assert list(cache) == []


def test_an_async_connection(engine, price):
    async def main():
        driver = needed("sqlalchemy.ext.asyncio").create_async_engine(engine.url.set(drivername="sqlite+aiosqlite"))
        async with driver.begin() as connection:
            await connection.execute(RAISE)
            price.invalidate()
            assert apart(price) == 7
        await driver.dispose()

    asyncio.run(main())
    assert price() == 8


def test_a_connection_that_only_reads_switches_nothing_off(engine, price):
    with engine.connect() as connection:
        connection.execute(sa.select(sa.func.count(Item.id))).all()
        for _ in range(2):
            price.invalidate()
            assert (price(connection), price.peek()) == (7, 7)


def test_a_connection_with_a_snapshot_does_not_store_a_key_that_has_changed(engine, price):
    begin_by_hand(engine)
    with engine.connect() as connection:
        connection.scalar(PRICE)
        apart(price.invalidate)
        assert (price(connection), price.peek()) == (7, MISSING)


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_a_connection_that_was_dropped_switches_nothing_off(engine, price):
    engine.connect().execute(RAISE)
    gc.collect()
    assert (price(), price.peek()) == (7, 7)


@pytest.mark.parametrize("kind", ["connection", "session", "bound session"])
def test_autocommit_waits_for_no_commit(engine, cache, price, kind):
    engine = engine.execution_options(isolation_level="AUTOCOMMIT")
    with engine.connect() as connection, orm.Session(engine if kind == "session" else connection) as session:
        runner = connection if kind == "connection" else session
        runner.execute(RAISE)
        price.invalidate()
        assert (price(runner), price.peek()) == (8, 8)
        cache.writes("saved")(lambda: 8)()
        assert cache["saved"] == 8


def test_under_autocommit_a_flush_is_a_commit(engine, price):
    with orm.Session(engine.execution_options(isolation_level="AUTOCOMMIT")) as session:
        item = session.get(Item, 1)
        item.price = 8
        price.invalidate()
        assert apart(price) == 7
        session.flush()
        assert (price(), price.peek()) == (8, 8)


@pytest.mark.parametrize("kind", ["session of a request", "connection of a request", "session of a job"])
def test_a_transaction_counts_whichever_thread_has_used_it(engine, price, kind):
    async def main():
        with ExitStack() as stack:
            if "request" in kind:
                stack.enter_context(serving("POST"))
            runner = stack.enter_context(orm.Session(engine) if "session" in kind else engine.connect())
            await asyncio.to_thread(runner.execute, RAISE)
            price.invalidate()
            assert apart(price) == 7
            await asyncio.to_thread(runner.commit)

    asyncio.run(main())
    assert price() == 8


def test_a_refresh_in_the_background_is_outside_the_transactions_of_its_request(engine):
    with serving("GET"), engine.begin():
        assert (len(current()), variables().run(current)) == (1, ())


@pytest.mark.parametrize("is_nested", [False, True])
def test_the_result_of_a_run_that_has_locked_is_not_stored(engine, cache, is_nested):
    @cache.cached(key="locked")
    def locked():
        with orm.Session(engine) as session:
            return session.scalar(PRICE.with_for_update())

    load = cache.cached(key="outer")(lambda: locked() + 0) if is_nested else locked
    assert (load(), load(), list(cache)) == (7, 7, [])


def test_a_lock_keeps_out_neither_a_save_nor_other_results(engine, cache, price):
    with orm.Session(engine) as session:
        cache.writes("saved")(lambda used: used.scalar(PRICE.with_for_update()))(session)
        session.commit()
        session.scalar(PRICE.with_for_update())
        assert (price(session), has_written_or_locked()) == (7, True)
    assert dict(cache) == {"saved": 7, "price": 7}


def test_a_caller_that_waits_for_a_run_that_locks_takes_its_own_lock(cache):
    callers = []

    @cache.cached(key="locked", ignore=["caller"])
    async def locked(caller):
        await asyncio.sleep(0)
        Transaction().note("select id from item for update")
        callers.append(caller)

    async def main():
        await asyncio.gather(*map(locked, range(3)))

    asyncio.run(main())
    assert sorted(callers) == [0, 1, 2]


@pytest.mark.parametrize(
    ("statement", "locks"),
    [
        ("select * from t for no key update skip locked", True),
        ("select * from t lock in share mode", True),
        ("select pg_advisory_xact_lock(1)", True),
        ("select lock, \"for update\" from t where note = 'for share' -- for update", False),
    ],
)
def test_a_statement_that_locks_is_noticed(statement, locks):
    transaction = Transaction()
    apart(transaction.note, statement)
    assert transaction.has_locked is locks


def test_a_stale_result_hides_no_rollback_of_a_change_that_was_not_flushed(engine):
    def refresh():
        session.rollback()
        raise ConnectionError

    clock, runs = FakeClock(), [refresh, lambda: "old"]
    load = Node(clock=clock).cached(key="k", ttl=1, stale_ttl=60)(lambda: runs.pop()())  # noqa: PLW0108
    load()
    clock.tick(2)
    with orm.Session(engine) as session:
        session.add(Item(id=2))
        with pytest.raises(ConnectionError):
            load()
