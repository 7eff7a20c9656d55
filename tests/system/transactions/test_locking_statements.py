"""However a statement locks a row, `attach` shows its current values, so that no write is lost."""

from contextlib import nullcontext

import pytest

from tests.extras import needed
from tests.system.transactions.serving import serving
from tests.system.transactions.test_attach import attach, copied, orm, sa

pytestmark = pytest.mark.long

Base = orm.declarative_base()


class Buyer(Base):
    __tablename__ = "buyer"
    id = sa.Column(sa.Integer, primary_key=True)
    name = sa.Column(sa.String(50))
    credits = sa.Column(sa.Integer)
    friend_id = sa.Column(sa.Integer)
    shout = orm.column_property(sa.func.upper(name))


class Nickname(Base):
    __tablename__ = "nickname"
    name = sa.Column(sa.String(50).with_variant(sa.String(50, "loose"), "postgresql"), primary_key=True)
    credits = sa.Column(sa.Integer)


class RichBuyer(orm.declarative_base()):
    __tablename__ = "rich"
    id = sa.Column(sa.Integer, primary_key=True)
    credits = sa.Column(sa.Integer)


SET_UP = {
    "mysql": [
        "create view rich as select * from buyer",
        "create procedure reserve(n int) select 1 as id from buyer where id = n for update",
        "create function reserved(n int) returns int return (select 1 from buyer where id = n for update)",
    ],
    "postgresql": [
        "create view rich as select * from buyer",
        "create procedure reserve(n int) language sql as 'select 1 from buyer where id = n for update'",
        "create function reserved(n int) returns int language sql as 'select 1 from buyer where id = n for update'",
    ],
}
LOOSE = "create collation if not exists loose (provider = icu, locale = 'und-u-ks-level1', deterministic = false)"
LOCKS = [
    sa.select(Buyer).filter_by(credits=110).with_for_update(),
    "select * from buyer where credits = 110 for update",
    "select abs(credits) from buyer where credits = 110 for update",
    "select credits from buyer where not (id = 1) for update",
    "select credits from buyer where not id in (1, 3) for update",
    "select credits from buyer where id = 1 + 1 for update",
    "select credits from buyer where (id = 1) is false for update",
    "select credits from buyer where id = 1 and credits < 0 or credits > 0 for update",
    "select credits from buyer where id = '02' for update",
    "select credits from buyer where name <> ' and id = 1 and ' for update",
    "select credits from buyer where credits > 0 -- and id = 1\n for update",
    "select friend_id as id from buyer where credits > 0 for update",
    "select id - 1 as id from buyer where credits > 0 for update",
    "select a.id from buyer a join buyer b on b.friend_id = a.id where a.id = 1 for update",
    "select * from buyer a, buyer b where a.id = 1 and b.id = 2 for update",
    "select id from buyer where id = 1 and exists (select 1 from buyer where id = 2 for update)",
    "select credits from rich where credits > 0 for update",
    sa.select(RichBuyer).filter_by(id=2).with_for_update(),
    sa.select(sa.table("rich", sa.column("credits"))).with_for_update(),
    "call reserve(2)",
    "select reserved(2)",
    ("select id from buyer where id = 1 for update", "call reserve(2)"),
]
ONLY_ON_MARIADB = [
    "select credits from buyer where name = 'zoe' for update",
    "select id, sum(credits) from buyer for update",
    "select id from buyer where id = 1 /*! or id = 2 */ and credits < 0 for update",
]


@pytest.fixture(scope="module", params=["mariadb", "postgres"])
def engine(request):
    needed("crdtcache.contrib.sqlalchemy").follow_sessions()
    place = request.getfixturevalue(request.param)
    engine = sa.create_engine(place if request.param == "mariadb" else f"postgresql+psycopg://postgres@/?host={place}")
    if request.param == "mariadb":
        run(engine, "alter database test character set utf8mb4")
    else:
        run(engine, LOOSE)
    Base.metadata.create_all(engine)
    run(engine, *SET_UP[engine.name])
    with orm.Session(engine) as session, session.begin():
        session.add_all([Buyer(id=1, name="Ada"), Buyer(id=2, name="Zoë", friend_id=1)])
        session.add_all([Nickname(name="Zoë"), Nickname(name="Ada")])
    yield engine
    run(engine, "drop view rich", "drop procedure reserve", "drop function reserved")
    Base.metadata.drop_all(engine)
    engine.dispose()


def run(engine, *statements):
    with engine.begin() as connection:
        for statement in statements:
            connection.execute(sa.text(statement))


def left_after_a_charge(engine, model, key, lock, caller):
    table = model.__tablename__
    run(engine, f"update {table} set credits = 10")
    with orm.Session(engine) as session:
        cached = copied(session.get(model, key))
    with serving("GET") if caller == "GET" else nullcontext(), orm.Session(engine) as session:
        session.execute(sa.select(Buyer.id)).all()  # it begins the snapshot
        own = attach(session, cached)
        *earlier, last = lock if isinstance(lock, tuple) else [lock]
        for statement in earlier:
            session.execute(sa.text(statement))
        run(engine, f"update {table} set credits = 110" + (" where id = 2" if key == 2 else ""))
        session.execute(sa.text(last) if isinstance(last, str) else last)
        own.credits -= 1
        session.commit()
        return own.credits


@pytest.mark.parametrize("caller", ["GET", "job"])
def test_the_write_after_a_lock_is_kept(engine, caller):
    locks = LOCKS + ONLY_ON_MARIADB * (engine.name == "mysql")
    assert [lock for lock in locks if left_after_a_charge(engine, Buyer, 2, lock, caller) != 109] == []


def test_so_is_that_to_an_object_of_a_view_after_a_lock_of_its_table(engine):
    assert left_after_a_charge(engine, RichBuyer, 2, "select id from buyer where id = 2 for update", "job") == 109


@pytest.mark.parametrize(("key", "spelling"), [("Zoë", "zoe"), ("Ada", "ADA"), ("Ada", "Adä")])
def test_so_is_that_to_a_row_whose_key_was_spelled_differently(engine, key, spelling):
    lock = sa.select(Nickname.credits).filter_by(name=spelling).with_for_update()
    assert left_after_a_charge(engine, Nickname, key, lock, "job") == 109
