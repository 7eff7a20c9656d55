"""The ways in which programs hold a session of SQLAlchemy."""

import asyncio
import contextvars
import gc
from contextlib import nullcontext, suppress

import pytest

from crdtcache import MISSING, ConfigError, Node
from crdtcache.testing import FakeClock
from tests.extras import needed
from tests.system.transactions.test_deferred import status

sa, orm = needed("sqlalchemy"), needed("sqlalchemy.orm")


Base = orm.declarative_base()


class Item(Base):
    __tablename__ = "item"
    id = sa.Column(sa.Integer, primary_key=True)
    price = sa.Column(sa.Integer)


@pytest.fixture
def sessions(tmp_path):
    needed("crdtcache.contrib.sqlalchemy").follow_sessions()
    engine = sa.create_engine(f"sqlite:///{tmp_path}/shop.db")
    Base.metadata.create_all(engine)
    sessions = orm.sessionmaker(engine)
    with sessions.begin() as session:
        session.add(Item(id=1, price=7))
    yield sessions
    engine.dispose()


@pytest.fixture
def cache():
    return Node()


@pytest.fixture
def price(cache):
    return cache.cached(key="price", ignore=["session"])(lambda session: session.get(Item, 1).price)


def apart(function, *arguments):
    """In a context of its own, as FastAPI runs each dependency and the endpoint."""
    return contextvars.Context().run(function, *arguments)


def test_a_session_that_only_reads_fills_the_cache(sessions, price):
    with sessions() as session:
        session.execute(sa.text("/* report */ with one as (select 1) select * from one"))
        assert (price(session), price.peek(None)) == (7, 7)


@pytest.mark.parametrize("has_written", [False, True])
def test_a_refresh_for_a_row_is_stored_unless_its_session_has_written(sessions, cache, has_written):
    price = cache.cached(lambda item: item.price)
    with sessions() as session:
        item = session.get(Item, 1)
        if has_written:
            session.add(Item(id=2))
        key = price.key(item)
        assert price.refresh(item) == 7
    assert cache.get(key) == (None if has_written else 7)


def test_a_change_that_is_not_flushed_stays_out_of_the_cache(sessions, price):
    with sessions() as session:
        item = session.get(Item, 1)
        item.price = 8
        assert (price(session), price.peek(None)) == (8, MISSING)


def test_an_object_from_another_context_names_its_transaction(sessions, cache, price):
    @cache.invalidates("price")
    def raise_price(item):
        item.price += 1

    with sessions() as session:
        item = apart(session.get, Item, 1)
        apart(raise_price, item)
        with sessions() as other:
            assert (apart(price, other), price.peek(None)) in ((7, 7), (7, MISSING))
        cache["price"] = 7
        apart(session.commit)
    assert price.peek(None) is MISSING


def test_a_savepoint_is_no_commit(sessions, cache):
    save = cache.writes("price")(lambda session: session.execute(sa.update(Item).values(price=8)) and 8)
    with sessions() as session:
        with session.begin_nested():
            save(session)
        assert "price" not in cache
    assert "price" not in cache


def test_a_session_that_was_dropped_switches_nothing_off(sessions, price):
    sessions().add(Item(id=2))
    gc.collect()
    with sessions() as session:
        assert (price(session), price.peek(None)) == (7, 7)


def test_async_sessions(sessions, cache):
    aio = needed("sqlalchemy.ext.asyncio")

    @cache.writes("price")
    async def save(holder, price):
        await holder[0].execute(sa.update(Item).values(price=price))
        return price

    async def main():
        engine = aio.create_async_engine(sessions.kw["bind"].url.set(drivername="sqlite+aiosqlite"))
        async with aio.AsyncSession(engine) as session:
            await save([session], 8)
            assert "price" not in cache
            await session.commit()
            assert cache["price"] == 8
            await save([session], 9)
        await engine.dispose()

    asyncio.run(main())
    assert "price" not in cache


@pytest.mark.parametrize("deletes", [False, True])
def test_a_change_without_a_statement_joins_the_session_of_its_object(sessions, cache, deletes):
    @cache.invalidates("price")
    def change():
        if deletes:
            session.delete(item)
        else:
            item.price += 1

    with sessions() as session:
        item = apart(session.get, Item, 1)
        apart(change)
        cache["price"] = 7
        apart(session.commit)
    assert "price" not in cache


def test_the_session_of_a_plain_dependency_is_that_of_its_endpoint(sessions, cache):
    fastapi = needed("fastapi")
    app = fastapi.FastAPI()

    def item():
        with sessions.begin() as session:
            yield session.get(Item, 1)

    @app.delete("/")
    def delete(item=fastapi.Depends(item)):  # noqa: B008
        cache.invalidates("price")(bool)()
        orm.object_session(item).delete(item)
        cache["price"] = 7

    assert status(app, "DELETE", "/") == 200
    assert "price" not in cache


def fail(runner):
    runner.execute(sa.text("select * from nowhere"))


def fail_in_a_savepoint(runner):
    with runner.begin_nested():
        fail(runner)


def fail_apart(runner):
    with (runner.bind if isinstance(runner, orm.Session) else runner.engine).begin() as own:
        fail(own)


def roll_back(runner):
    with suppress(sa.exc.DBAPIError):
        fail(runner)
    runner.rollback()
    raise LookupError


@pytest.mark.parametrize("kind", ["session", "connection"])
@pytest.mark.parametrize("refresh", [fail, fail_in_a_savepoint, fail_apart, roll_back])
def test_a_stale_result_hides_only_errors_that_leave_the_transaction_whole(sessions, kind, refresh):
    clock, runs = FakeClock(), [refresh, lambda _: "old"]
    load = Node(clock=clock).cached(key="k", ignore=["runner"], ttl=1, stale_ttl=60)(lambda runner: runs.pop()(runner))  # noqa: PLW0108
    load(None)
    clock.tick(2)
    with sessions() if kind == "session" else sessions.kw["bind"].connect() as runner:
        runner.execute(sa.update(Item).values(price=8))
        if refresh in (fail, roll_back):
            with pytest.raises((sa.exc.DBAPIError, LookupError)):
                load(runner)
        else:
            assert load(runner) == "old"


@pytest.mark.parametrize("is_own", [False, True])
def test_a_stale_result_hides_no_failed_flush_of_the_caller(sessions, is_own):
    """The end of `begin()` says nothing of a transaction that a flush has rolled back."""

    def refresh():
        with sessions() if is_own else nullcontext(session) as used:
            used.add(Item(id=1))
            used.flush()

    clock, runs = FakeClock(), [refresh, lambda: "old"]
    load = Node(clock=clock).cached(key="k", ttl=1, stale_ttl=60, stale_on=Exception)(lambda: runs.pop()())  # noqa: PLW0108
    load()
    clock.tick(2)
    with nullcontext() if is_own else pytest.raises(sa.exc.IntegrityError), sessions.begin() as session:
        session.add(Item(id=2))
        assert load() == "old"


def create(session, item):
    session.add(item)
    session.commit()
    session.refresh(item)
    return item


def test_add_commit_refresh_stores_each_row(sessions, cache):
    save = cache.writes("item:{item.id}")(create)
    with sessions() as session:
        save(session, Item(id=2, price=20))
        save(session, Item(price=30))
        assert cache["item:3"].price == 30
    assert [cache[key].price for key in ("item:2", "item:3")] == [20, 30]


def raise_by_the_driver(session):
    session.connection().connection.cursor().execute("update item set price = 8")
    return 8


@pytest.mark.parametrize("way", ["put before the update", "writes", "invalidates"])
def test_a_rollback_after_a_refresh_leaves_no_uncommitted_value(sessions, cache, price, way):
    with sessions() as session:
        create(session, Item(id=2))
        if way == "writes":
            cache.writes("price")(raise_by_the_driver)(session)
        elif way == "invalidates":
            cache.invalidates("another key")(raise_by_the_driver)(session)
            assert price(session) == 8
        else:
            price.put(8, session)
            session.execute(sa.update(Item).values(price=8))
        session.rollback()
        assert price(session) == 7


@pytest.mark.parametrize("writes_later", [False, True])
def test_an_invalidation_after_a_refresh_is_repeated_only_for_a_later_write(sessions, cache, price, writes_later):
    with sessions() as session:
        item = cache.invalidates("list")(create)(session, Item())
        cache.invalidate_tags("lists")
        assert (price(session), price.peek(None)) == (7, 7)
        cache["list"] = "loaded by another"
        if writes_later:
            item.price = 8
            session.commit()
    assert ("list" in cache) is not writes_later


@pytest.mark.parametrize("statement", ["update item set price = 8", "select changes()", 'select "changes" ()'])
def test_what_may_write_after_a_refresh_waits_for_its_own_commit(sessions, cache, price, statement):
    @cache.writes("saved")
    def save(session):
        create(session, Item())
        session.execute(sa.text(statement)).close()
        return 8

    with sessions() as session:
        save(session)
        price(session)
        assert list(cache) == []


def client_of(kind, cache, query):
    def view():
        return cache.get_or_set("price", query)

    async def async_view():
        return await cache.aget_or_set("price", query)

    if kind == "flask":
        app = needed("flask").Flask(__name__)
        app.get("/")(lambda: {"prices": view()})
        return app.test_client()
    app = needed("fastapi").FastAPI()
    app.get("/")(async_view if kind == "async" else view)
    return needed("fastapi.testclient").TestClient(app)


@pytest.mark.parametrize("shares_session", [False, True])
@pytest.mark.parametrize("kind", ["sync", "async", "flask"])
def test_a_request_is_in_the_transaction_of_its_test_only_if_it_uses_it(sessions, cache, kind, shares_session):
    def query():
        with nullcontext(fixture) if shares_session else sessions() as session:
            return [session.get(Item, 1).price]

    web = client_of(kind, cache, query)
    engine = sa.create_engine(sessions.kw["bind"].url, connect_args={"check_same_thread": False})
    with sessions(bind=engine) as fixture:
        fixture.execute(sa.update(Item).values(price=8))
        assert web.get("/").status_code == 200
        cache.get_or_set("of the test", lambda: 8)
        assert dict(cache) == ({} if shares_session else {"price": [7]})
    engine.dispose()


@pytest.fixture
def copy(sessions, cache):
    with sessions() as session:
        cache["item"] = session.get(Item, 1)
    return cache["item"]


def test_a_commit_refuses_the_change_of_a_copy_in_a_dependency(sessions, copy):
    fastapi = needed("fastapi")
    app = fastapi.FastAPI(dependencies=[fastapi.Depends(lambda: setattr(copy, "price", 8))])
    app.put("/")(lambda: sessions().commit())
    with pytest.raises(ConfigError, match=r"change of Item\.price"):
        status(app, "PUT", "/")
