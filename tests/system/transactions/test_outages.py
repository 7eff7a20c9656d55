"""A stale result stands in for a failed query of the request's session, unless that has something to lose."""

import asyncio
from contextlib import nullcontext

import pytest

from crdtcache import Node
from crdtcache.testing import FakeClock
from tests.extras import needed

sa = needed("sqlalchemy")
orm = needed("sqlalchemy.orm")
aio = needed("sqlalchemy.ext.asyncio")

faults = pytest.mark.parametrize("fault", ["cancel", "terminate"])


class Base(orm.DeclarativeBase):
    pass


class Customer(Base):
    __tablename__ = "customer_of_outage"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)


def failing(fault):
    return sa.text(f"select pg_{fault}_backend(pg_backend_pid()), pg_sleep(60)")


@pytest.fixture
def engine(postgres):
    engine = sa.create_engine(f"postgresql+psycopg://postgres@/postgres?host={postgres}")
    Base.metadata.create_all(engine)
    with orm.Session(engine) as session, session.begin():
        session.add(Customer(id=1))
    yield engine
    Base.metadata.drop_all(engine)
    engine.dispose()


def with_stale_result(function):
    clock = FakeClock()
    cached = Node(clock=clock).cached(key="rate", ignore=["session"], ttl=1, stale_ttl="1h")(function)
    cached.put("old", None)
    clock.tick(2)
    return cached


@faults
@pytest.mark.parametrize("has_block", [False, True])
def test_a_session_that_has_only_read_goes_on_with_its_objects(engine, fault, has_block):
    rate = with_stale_result(lambda session: session.scalar(failing(fault)))
    with orm.Session(engine) as session:
        with session.begin() if has_block else nullcontext():
            session.execute(sa.text("set local statement_timeout = 90000"))
            customer = session.get(Customer, session.scalar(sa.select(sa.func.max(Customer.id))))
            assert (rate(session), sa.inspect(customer).expired) == ("old", False)
            session.add(Customer(id=2))
        session.commit()
        assert session.query(Customer).count() == 2


def test_a_session_goes_on_although_its_rollback_fails(engine, monkeypatch):
    def fail(_):
        raise ConnectionResetError

    rate = with_stale_result(lambda session: session.scalar(failing("cancel")))
    with orm.Session(engine) as session:
        with monkeypatch.context() as patch:
            patch.setattr(engine.dialect, "do_rollback", fail)
            assert rate(session) == "old"
        assert session.query(Customer).count() == 1


@faults
def test_an_async_session_goes_on(postgres, fault):
    needed("asyncpg")

    @with_stale_result
    async def rate(session):
        return await session.scalar(failing(fault))

    async def main():
        engine = aio.create_async_engine(f"postgresql+asyncpg://postgres@/postgres?host={postgres}")
        async with aio.async_sessionmaker(engine).begin() as session:
            found = await rate(session), await session.scalar(sa.text("select 7"))
        await engine.dispose()
        return found

    assert asyncio.run(main()) == ("old", 7)


BEFORE = {
    "a pending object": lambda session: session.add(Customer(id=2)),
    "a write": lambda session: session.execute(sa.delete(Customer)),
    "a lock": lambda session: session.get(Customer, 1, with_for_update=True),
    "a function that may write": lambda session: session.execute(sa.text("select pg_notify('orders', 'paid')")),
    "a setting": lambda session: session.execute(sa.text("set local app.tenant = 'acme'")),
    "a snapshot": lambda session: session.connection(execution_options={"isolation_level": "REPEATABLE READ"}),
    "a savepoint": lambda session: session.begin_nested(),
}


@pytest.mark.parametrize("before", BEFORE)
def test_a_session_with_something_to_lose_gets_the_error(engine, before):
    rate = with_stale_result(lambda session: session.scalar(failing("cancel")))
    with orm.Session(engine, autoflush=False) as session:
        BEFORE[before](session)
        with pytest.raises(sa.exc.OperationalError):
            rate(session)
