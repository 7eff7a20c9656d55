"""On MariaDB, `attach` shows the current values of a row that the caller has locked, and locks no other row."""

from contextlib import nullcontext
from uuid import UUID

import pytest

from tests.extras import needed
from tests.system.transactions.serving import serving
from tests.system.transactions.test_attach import attach, copied, orm, sa

pytestmark = pytest.mark.long

Base = orm.declarative_base()


class Team(Base):
    __tablename__ = "team"
    id = sa.Column(sa.Integer, primary_key=True)
    credits = sa.Column(sa.Integer)


class Member(Base):
    __tablename__ = "member"
    id = sa.Column(sa.Integer, primary_key=True)
    email = sa.Column(sa.String(50), unique=True)
    credits = sa.Column(sa.Integer)
    team_id = sa.Column(sa.ForeignKey("team.id"))
    boss_id = sa.Column(sa.ForeignKey("member.id"))
    team = orm.relationship(Team)
    boss = orm.relationship("Member", remote_side="Member.id")
    keys = orm.relationship("Key")


class Key(Base):
    __tablename__ = "member_key"
    id = sa.Column(sa.Integer, primary_key=True)
    member_id = sa.Column(sa.ForeignKey("member.id"))


class BinaryUuid(sa.TypeDecorator):
    impl = sa.BINARY(16)
    cache_ok = True

    def process_bind_param(self, value, _dialect):
        return value.bytes

    def process_result_value(self, value, _dialect):
        return UUID(bytes=value)


class Wallet(Base):
    __tablename__ = "wallet"
    id = sa.Column(BinaryUuid, primary_key=True)
    credits = sa.Column(sa.Integer)


ROWS = [("team", 1), ("member", 1), ("member", 2), ("member_key", 1)]
ADA = sa.select(Member.credits).filter_by(id=2)
LOCKS = {
    "key": ADA.with_for_update(),
    "shared": ADA.with_for_update(read=True),
    "subquery": ADA.where(Member.team_id.in_(sa.select(Team.id).where(sa.func.abs(Team.id) > 0))).with_for_update(),
    "text": sa.text("select credits as team from `member` where id = 2 for update"),
    "alias": sa.text("select 1 from `member` m where m.id in (2, :other) for update /* a tag */;").bindparams(other=7),
    "update": sa.text("update `member` set email = 'new' where id = 2"),
    "update that changes nothing": sa.text("update `member` set credits = credits where id = 2"),
}


@pytest.fixture
def engine(mariadb):
    needed("crdtcache.contrib.sqlalchemy").follow_sessions()
    engine = sa.create_engine(mariadb)
    Base.metadata.create_all(engine)
    with orm.Session(engine) as session, session.begin():
        team = Team(id=1, credits=10)
        boss = Member(id=1, email="boss", credits=10, team=team)
        session.add(Member(id=2, email="ada", credits=10, team=team, boss=boss, keys=[Key(id=1)]))
    yield engine
    Base.metadata.drop_all(engine)
    engine.dispose()


@pytest.fixture
def cached(engine):
    with orm.Session(engine) as session:
        return copied(session.get(Member, 2, options=[orm.selectinload("*")]))


def top_up(engine):
    with engine.begin() as connection:
        connection.execute(sa.update(Member).values(credits=Member.credits + 100))


def refused_locks(engine):
    """The locks that another transaction does not get now."""
    refused = set()
    for table, number in ROWS:
        for mode in ("for update", "lock in share mode"):
            with engine.connect() as connection:
                try:
                    connection.exec_driver_sql(f"select * from `{table}` where id = {number} {mode} nowait")
                except sa.exc.OperationalError:
                    refused.add((table, number, mode))
    return refused


@pytest.mark.parametrize("lock", LOCKS)
@pytest.mark.parametrize("order", ["attach first", "lock first"])
@pytest.mark.parametrize("caller", ["GET", "job"])
def test_the_locked_row_is_current_and_no_other_is_locked(engine, cached, lock, order, caller):
    with engine.connect() as connection:
        connection.execute(LOCKS[lock])
        without_the_cache = refused_locks(engine)
    assert ("member", 2, "for update") in without_the_cache
    with serving("GET") if caller == "GET" else nullcontext(), orm.Session(engine) as session:
        session.execute(sa.select(Team.id)).all()  # it begins the snapshot
        ada = attach(session, cached) if order == "attach first" else None
        top_up(engine)
        session.execute(LOCKS[lock])
        ada = ada or attach(session, cached)
        assert (ada.credits, ada.boss.id, ada.team.id, len(ada.keys)) == (110, 1, 1, 1)
        assert refused_locks(engine) == without_the_cache


BY_KEY = {
    "guarded read": ADA.where((Member.credits > 0) | Member.boss_id.is_(None)).with_for_update(),
    "guarded update": sa.text("update `member` set email = 'new' where id = 2 and (credits > 0 or now() is null)"),
    "the word as a value": sa.update(Member).filter_by(id=2).values(email="OR"),
    "key in the result": sa.select(Member.id).filter_by(email="ada").with_for_update(),
    "key behind a function": sa.select(sa.func.upper(Member.email), Member).filter_by(email="ADA").with_for_update(),
    "key in a star": sa.text("select 1, m.*, 2 as id from `member` as m where email = 'ada' for update"),
}


@pytest.mark.parametrize("lock", BY_KEY)
def test_no_row_is_locked_that_the_key_rules_out(engine, cached, lock):
    with engine.connect() as connection:
        connection.execute(BY_KEY[lock])
        without_the_cache = refused_locks(engine)
    with orm.Session(engine) as session:
        cached_boss = copied(session.get(Member, 1))
    with orm.Session(engine) as session:
        ada, _boss = attach(session, [cached, cached_boss])
        top_up(engine)
        session.execute(BY_KEY[lock])
        assert ada.credits == 110
        assert refused_locks(engine) == without_the_cache


def test_a_row_that_is_locked_through_an_alias_is_current(engine, cached):
    with orm.Session(engine) as session:
        ada = attach(session, cached)
        top_up(engine)
        session.get(Member, 2, options=[orm.joinedload(Member.boss)], with_for_update=True)
        assert (ada.credits, ada.boss.credits) == (110, 110)


def test_the_key_in_a_subquery_is_not_taken_for_that_of_the_locked_row(engine, cached):
    lock = "select credits from `member` where id = (select member_id from member_key where id = 1) for update"
    with orm.Session(engine) as session:
        ada = attach(session, cached)
        top_up(engine)
        session.execute(sa.text(lock))
        assert ada.credits == 110


@pytest.mark.parametrize("selected", [Wallet, Wallet.credits])
def test_a_locked_row_is_current_if_the_driver_has_another_form_of_its_key(engine, selected):
    own, other = UUID(int=1), UUID(int=2)
    with orm.Session(engine) as session:
        session.add_all([Wallet(id=own, credits=10), Wallet(id=other, credits=10)])
        session.commit()
        copies = [copied(session.get(Wallet, each)) for each in (own, other)]
    with orm.Session(engine) as session:
        wallets = attach(session, copies)
        with engine.begin() as connection:
            connection.execute(sa.update(Wallet).values(credits=110))
        session.execute(sa.select(selected).where(Wallet.id == own).with_for_update()).all()
        assert [each.credits for each in wallets] == [110, 10]  # the other one is not locked, and shows the snapshot


def test_a_second_lock_does_not_take_the_first_row_back_to_the_snapshot(engine, cached):
    with orm.Session(engine) as session:
        ada = attach(session, cached)
        top_up(engine)
        session.execute(LOCKS["key"])
        session.get(Team, 1, with_for_update=True)
        assert ada.credits == 110
