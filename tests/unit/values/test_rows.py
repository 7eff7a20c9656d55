"""Rows and mapped objects of SQLAlchemy and SQLModel come back detached. Needs the extra `test-data`."""

import dataclasses
import enum

import pytest

from crdtcache import register
from crdtcache.core.entry import Packed
from crdtcache.errors import EncodeError, ValueTooLarge
from crdtcache.node import Node
from crdtcache.values.format import decode, encode, encode_tree
from tests.extras import needed

sa, orm, mutable = needed("sqlalchemy"), needed("sqlalchemy.orm"), needed("sqlalchemy.ext.mutable")


Base = orm.declarative_base()


class Role(enum.Enum):
    ADMIN = 1


class Team(Base):
    __tablename__ = "team"
    id = sa.Column(sa.Integer, primary_key=True)
    title = sa.Column("name", sa.String)
    history = orm.deferred(sa.Column(sa.String))
    options = sa.Column(mutable.MutableDict.as_mutable(sa.JSON))
    members = orm.relationship("Member", back_populates="team", order_by="Member.id")


class Member(Base):
    __tablename__ = "member"
    id = sa.Column(sa.Integer, primary_key=True)
    role = sa.Column(sa.Enum(Role))
    team_id = sa.Column(sa.ForeignKey("team.id"))
    team = orm.relationship(Team, back_populates="members")


@Base.registry.mapped
@dataclasses.dataclass
class Note:
    __table__ = sa.Table(
        "note", Base.metadata, sa.Column("id", sa.Integer, primary_key=True), sa.Column("text", sa.String)
    )
    id: int
    text: str


sqlmodel = needed("sqlmodel")


class Modern(orm.DeclarativeBase):
    metadata = Base.metadata


class Memo(orm.MappedAsDataclass, Modern):
    __tablename__ = "memo"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
    text: orm.Mapped[str]


class Product(sqlmodel.SQLModel, table=True):
    id: int | None = sqlmodel.Field(default=None, primary_key=True)
    text: str


RECORDS = [Note, Memo, Product]


@pytest.fixture
def session():
    engine = sa.create_engine("sqlite://")
    Base.metadata.create_all(engine)
    RECORDS[-1].__table__.create(engine, checkfirst=True)
    with orm.Session(engine) as session:
        members = [Member(id=1, role=Role.ADMIN), Member(id=2)]
        session.add(Team(id=1, title="red", history="long", options={"size": 2}, members=members))
        session.add_all(kind(id=1, text="hello") for kind in RECORDS)
        session.commit()
        session.expunge_all()
        yield session
    engine.dispose()


def again(value):
    return decode(encode(value))


def test_rows_and_mappings(session):
    query = sa.select(Team.id, Team.title, Member.id, sa.func.count()).join(Member).where(Member.id == 1)
    row, mapping = session.execute(query).one(), session.execute(query).mappings().one()
    found_row, found_mapping = again([row, mapping])
    assert (type(found_row), found_row, found_row._fields, found_row.title) == (type(row), row, row._fields, "red")
    assert (type(found_mapping), dict(found_mapping)) == (sa.engine.RowMapping, dict(mapping))
    assert again(session.execute(sa.text("select 1 as a, 2 as a")).one()) == (1, 2)
    assert again(session.execute(sa.select(Team, Note).join(Note, Note.id == Team.id)).one()).Team.title == "red"


def test_a_stored_legacy_row_opens_as_a_row(session):
    row = session.connection().execute(sa.text("select 1 as a")).one()
    found = decode(Packed(b"\x02\x93\xb8lib:sqlalchemy.LegacyRow\x92\x91\xa1a\x91\x01\xc7\x00\x04"))
    assert (type(found), found, found.a) == (type(row), (1,), 1)


def test_an_object_comes_back_detached_with_its_loaded_relationships(session):
    team = session.scalars(sa.select(Team).options(orm.selectinload(Team.members).joinedload(Member.team))).one()
    found = again(again(team))
    assert sa.inspect(found).detached
    assert (found.title, [member.role for member in found.members]) == ("red", [Role.ADMIN, None])
    assert found.members[1].team is found
    with pytest.raises(orm.exc.DetachedInstanceError):
        _ = found.history
    assert [member.id for member in again(team.members)] == [1, 2]


def test_a_copy_joins_a_session_and_saves_its_changes_after_a_refresh(session):
    found = again(session.get(Team, 1))
    session.expunge_all()
    team = session.merge(found, load=False)
    assert not session.dirty
    assert (team.history, len(team.members)) == ("long", 2)
    session.expunge_all()
    session.add(found)
    session.refresh(found)
    found.options["size"] = 3
    session.commit()
    assert session.scalar(sa.select(Team.options)) == {"size": 3}


@pytest.mark.parametrize("kind", RECORDS)
def test_mapped_dataclasses_and_sqlmodel_tables_in_annotations(session, kind):
    @Node().cached(key="one")
    def load() -> kind | None:
        return session.get(kind, 1)

    assert register(kind) is kind
    first, second = load(), load()
    assert (load.cache_info().hits, type(second), sa.inspect(second).detached) == (1, kind, True)
    plain = dataclasses.asdict if dataclasses.is_dataclass(kind) else kind.model_dump
    assert plain(first) == plain(second)


def test_an_object_without_a_row_stays_transient():
    found = again(Product(text="new"))
    assert (sa.inspect(found).transient, found.model_dump(exclude_unset=True)) == (True, {"text": "new"})


def test_expired_and_changed_objects_are_refused(session):
    team = session.get(Team, 1)
    team.title = "blue"
    with pytest.raises(EncodeError, match=r"session\.flush"):
        encode(team)
    session.commit()
    with pytest.raises(EncodeError, match="expire_on_commit=False"):
        encode(team)
    session.refresh(team)
    assert again(team).title == "blue"


def test_an_object_of_a_release_with_fewer_columns_cannot_be_read(session):
    stored = encode(session.get(Team, 1))
    with pytest.raises(EncodeError, match="has no column 'title'"):
        decode(type(stored)(stored.replace(b"title", b"other")))


def test_a_class_that_is_not_mapped_is_not_built(session):
    stored = encode(session.get(Team, 1))
    with pytest.raises(EncodeError, match="mapped class"):
        decode(type(stored)(stored.replace(b":Team", b":Base")))


@pytest.fixture
def members(session):
    session.add_all(Member(id=number, team_id=1) for number in range(3, 201))
    session.flush()
    session.expunge_all()
    return list(session.get(Team, 1, options=[orm.selectinload(Team.members).joinedload(Member.team)]).members)


@register
@dataclasses.dataclass
class Page:
    items: list


@pytest.mark.parametrize(
    ("wrap", "unwrap"),
    [
        (list, list),
        (tuple, list),
        (set, lambda found: sorted(found, key=lambda member: member.id)),
        (lambda members: {member.id: [member] for member in members}, lambda found: [one for [one] in found.values()]),
        (lambda members: ["half \ud83d", *members], lambda found: found[1:]),
        (Page, lambda found: found.items),
    ],
    ids=["list", "tuple", "set", "dict", "odd text", "dataclass"],
)
def test_the_objects_of_one_value_share_their_relatives(members, wrap, unwrap):
    stored = encode(wrap(members))
    found = unwrap(decode(stored))
    assert len(stored) < 2 * len(encode(members[0]))
    assert [member.id for member in found] == list(range(1, 201))
    assert all(member.team is found[0].team for member in found)
    assert found[0].team.members == found
    assert [sa.inspect(member).key for member in found] == [sa.inspect(member).key for member in members]


def test_shared_objects_join_a_session_and_save_their_changes_after_a_refresh(session, members):
    found = again(members)
    session.expunge_all()
    session.add_all(found)
    assert not session.dirty
    session.refresh(found[5])
    session.refresh(found[6])
    found[5].role, found[6].team = Role.ADMIN, None
    session.commit()
    assert session.execute(sa.text("select role, team_id from member where id in (6, 7)")).all() == [
        ("ADMIN", 1),
        (None, None),
    ]


def test_a_failure_beside_shared_objects_names_its_place(members):
    with pytest.raises(EncodeError, match=r"value\[200\] is a builtins.object"):
        encode([*members, object()])
    with pytest.raises(ValueTooLarge):
        encode(members, 5_000)
    members[7].role = Role.ADMIN
    with pytest.raises(EncodeError, match="changes that the database has not seen"):
        encode(members)


def test_single_objects_and_keys_keep_the_form_that_older_releases_read(members):
    assert b"crdtcache.Graph" in encode(members)
    assert b"crdtcache.Graph" not in encode({"one": members[0]})
    load = Node().cached(lambda notes: 1)
    one, two = Note(1, "a"), Note(2, "b")
    assert load.key({1: one, 2: two}) == load.key({1: Note(1, "a"), 2: Note(2, "b")})


def test_a_position_outside_of_its_table_cannot_be_read(members):
    stored = encode(members[:2])
    assert stored.count(b"sqlalchemy.object\x01") == 1
    with pytest.raises(EncodeError, match="position"):
        decode(type(stored)(stored.replace(b"sqlalchemy.object\x01", b"sqlalchemy.object\xff")))


def test_a_list_as_older_releases_stored_it_is_read(members):
    stored = encode_tree(members[:2])
    assert b"crdtcache.Graph" not in stored
    assert [(member.id, len(member.team.members)) for member in decode(stored)] == [(1, 200), (2, 200)]
