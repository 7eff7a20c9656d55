"""`attach` puts cached objects into a session, and never changes a row that the session has."""

import asyncio
import collections

import pytest

from crdtcache import ArgumentTypeError, ConfigError, Node
from tests.extras import needed
from tests.system.transactions.serving import serving

sa, orm, mutable = needed("sqlalchemy"), needed("sqlalchemy.orm"), needed("sqlalchemy.ext.mutable")
attach = needed("crdtcache.contrib.sqlalchemy").attach

Base = orm.declarative_base()
likes = sa.Table(
    "likes", Base.metadata, sa.Column("user", sa.ForeignKey("user.id")), sa.Column("post", sa.ForeignKey("post.id"))
)


class User(Base):
    __tablename__ = "user"
    id = sa.Column(sa.Integer, primary_key=True)
    kind = sa.Column(sa.String)
    credits = sa.Column(sa.Integer)
    options = sa.Column(mutable.MutableDict.as_mutable(sa.JSON))
    labels = sa.Column(sa.JSON, default=list)
    rank = orm.query_expression()
    story = orm.deferred(sa.Column(sa.String))
    posts = orm.relationship("Post", back_populates="author", order_by="Post.id", cascade="all")
    by_title = orm.relationship(
        "Post", viewonly=True, collection_class=orm.collections.attribute_mapped_collection("title")
    )
    __mapper_args__ = {"polymorphic_on": kind, "polymorphic_identity": "user"}  # noqa: RUF012


class Admin(User):
    __tablename__ = "admin"
    id = sa.Column(sa.ForeignKey("user.id"), primary_key=True)
    level = sa.Column(sa.Integer)
    __mapper_args__ = {"polymorphic_identity": "admin"}  # noqa: RUF012


class Post(Base):
    __tablename__ = "post"
    id = sa.Column(sa.Integer, primary_key=True)
    title = sa.Column(sa.String)
    author_id = sa.Column(sa.ForeignKey("user.id"))
    author = orm.relationship(User, back_populates="posts", lazy="joined")
    fans = orm.relationship(User, secondary=likes, collection_class=set)
    reply_to_id = sa.Column(sa.ForeignKey("post.id"))
    reply_to = orm.relationship("Post", remote_side="Post.id")
    votes = orm.relationship("Vote", lazy="dynamic")


class Vote(Base):
    __tablename__ = "vote"
    id = sa.Column(sa.Integer, primary_key=True)
    post_id = sa.Column(sa.ForeignKey("post.id"))


@pytest.fixture(autouse=True)
def _in_a_get():
    """Only there does `attach` give cached values."""
    with serving("GET"):
        yield


def copied(value):
    cache = Node()
    cache["value"] = value
    return cache["value"]


@pytest.fixture
def engine(tmp_path):
    engine = sa.create_engine(f"sqlite:///{tmp_path}/blog.db")
    Base.metadata.create_all(engine)
    with orm.Session(engine) as session, session.begin():
        ada, bob = User(id=1, credits=10, options={}, story="long"), Admin(id=2, credits=20, level=3)
        session.add_all([Post(id=1, title="a", author=ada, fans={bob}), Post(id=2, title="b", author=ada)])
    yield engine
    engine.dispose()


@pytest.fixture
def post(engine):
    """A cached post with all that it reaches. Since then, its author has gone from 10 credits to 110."""
    with orm.Session(engine) as session, session.begin():
        post = session.get(Post, 1)
        assert (len(post.author.posts), len(post.author.by_title), [fan.level for fan in post.fans]) == (2, 2, [3])
        copy = copied(post)
        post.author.credits += 100
    return copy


@pytest.fixture
def session(engine, post):
    with orm.Session(engine) as session:
        yield session


@pytest.fixture
def statements(engine, post):
    seen = []
    sa.event.listen(engine, "before_cursor_execute", lambda _connection, _cursor, text, *_: seen.append(text))
    return seen


def saved(session, query):
    session.commit()
    return [tuple(row) for row in session.execute(sa.text(query))]


def attach_in_a_post(session, given):
    with serving("POST"):
        return attach(session, given)


def test_absent_rows_are_added_without_a_statement(session, post, statements):
    own = attach(session, post)
    ada, [bob] = own.author, own.fans
    assert ada.posts[0] is ada.by_title["a"] is own is session.get(Post, 1)
    assert ada.posts[1].author is ada is session.get(User, 1)
    assert (type(bob), bob.level, ada.credits) == (Admin, 3, 10)
    session.commit()
    assert statements == []
    assert post not in session


def test_only_the_changes_of_the_result_are_saved(session, post):
    own = attach_in_a_post(session, post)
    own.author.options["theme"] = "dark"
    own.fans.clear()
    own.author.posts.append(Post(id=3))
    assert own.author.story == "long"
    assert saved(session, "select credits, options from user where id = 1") == [(110, '{"theme": "dark"}')]
    assert saved(session, "select count(*) from post where author_id = 1") == [(3,)]
    assert saved(session, "select * from likes") == []
    assert (post.author.options, len(post.fans)) == ({}, 1)


@pytest.mark.parametrize("state", ["locked", "changed", "flushed", "expired"])
@pytest.mark.parametrize("path", [lambda post: post, lambda post: post.author, lambda post: post.author.posts])
def test_a_row_of_the_session_stays_as_it_is(session, post, state, path):
    ada = session.get(User, 1, with_for_update=state == "locked" or None)
    if state in ("changed", "flushed"):
        ada.credits = 500
    if state == "flushed":
        session.flush()
    if state == "expired":
        session.expire(ada)
    before = dict(vars(ada))
    own = attach(session, path(post))
    assert vars(ada) == before
    assert attach(session, post).author is ada
    assert attach(session, own) == own
    ada.credits -= 1
    assert saved(session, "select credits from user where id = 1") == [
        (499 if state in ("changed", "flushed") else 109,)
    ]


def test_a_collection_gets_the_objects_of_the_session(session, post):
    second, bob = session.get(Post, 2, options=[orm.lazyload(Post.author)]), session.get(User, 2)
    second.title, bob.credits = "new", 0
    own = attach(session, post)
    assert (own.author.posts, own.fans, own.author.by_title["new"]) == ([own, second], {bob}, second)
    assert saved(session, "select title, credits from post, user where post.id = 2 and user.id = 2") == [("new", 0)]


def test_a_pending_row_wins(session, post):
    session.execute(sa.text("delete from post where id = 1"))
    session.add(pending := Post(id=1, title="again"))
    assert attach(session, post) is pending
    assert saved(session, "select title from post where id = 1") == [("again",)]


@pytest.mark.parametrize("how", ["marked", "flushed", "before a savepoint"])
def test_a_deleted_row_stays_deleted(session, post, how):
    second = session.get(Post, 2, options=[orm.lazyload(Post.author)])
    session.delete(second)
    if how != "marked":
        session.flush()
    if how == "before a savepoint":
        session.begin_nested()
    assert attach(session, post.author.posts[1]) is (second if how == "marked" else None)
    for posts in attach(session, post.author).posts, attach(session, post.author.posts):
        assert [each.id for each in posts] == ([1, 2] if how == "marked" else [1])
    assert saved(session, "select id from post") == [(1,)]


@pytest.mark.parametrize(
    ("sql", "credits"),
    [
        ("select count(*), lower(title) from post", 10),
        ("select last_insert_rowid()", 10),
        ("begin immediate", 110),
        ("delete from likes", 110),
        ("update user set credits = credits + 5", 115),
    ],
)
def test_only_a_transaction_of_plain_reads_gets_the_cached_values(session, post, sql, credits):  # noqa: A002
    session.execute(sa.text(sql))
    assert attach(session, post).author.credits == credits


def test_a_bulk_call_counts_as_a_write(session, post):
    session.bulk_update_mappings(User, [{"id": 1, "credits": 7}])
    assert attach(session, post).author.credits == 7


def test_a_lock_on_the_connection_from_before_the_session_counts(engine, post):
    with engine.begin() as connection:
        connection.execute(sa.select(User.id).with_for_update()).all()
        with orm.Session(connection) as session:
            assert attach(session, post).author.credits == 110


def test_a_row_that_a_statement_has_deleted_is_not_attached(session, post):
    session.execute(sa.text("delete from post where id = 1"))
    assert attach(session, post) is None
    assert [each.id for each in attach(session, post.author).posts] == [2]


def test_a_delete_spares_a_child_that_has_moved_since_it_was_cached(session, post):
    needed("crdtcache.contrib.sqlalchemy").follow_sessions()
    session.execute(sa.text("update post set author_id = 2 where id = 2"))
    session.commit()
    session.delete(attach_in_a_post(session, post.author))
    assert saved(session, "select id, author_id from post") == [(2, 2)]


def test_after_a_lock_only_results_with_rows_are_loaded_again(session, post):
    needed("crdtcache.contrib.sqlalchemy").follow_sessions()
    load = Node().cached(key="{name}")(lambda name: "loaded")
    load.put({"posts": [post]}, "rows")
    load.put({"posts": [1]}, "ids")
    session.get(User, 2)
    assert load("rows") != "loaded"
    session.get(User, 1, with_for_update=True)
    assert (load("rows"), load("ids")) == ("loaded", {"posts": [1]})


def test_an_attached_row_does_not_return_to_the_cache_as_a_fresh_result(engine, session, post):
    load_user = Node().cached(key="user:{number}", ignore=["session"])(
        lambda session, number: session.get(User, number)
    )
    own = attach(session, post)
    assert load_user(session, 1) is own.author
    with orm.Session(engine) as later:
        assert load_user(later, 1).credits == load_user.peek(None, 1).credits == 110


def test_containers_keep_their_shape(session, post):
    page = collections.namedtuple("Page", "posts total")
    found = attach(session, {"page": page([post, post], 2), "set": {post}, "none": None, "pair": (post, "text")})
    own = session.get(Post, 1)
    assert found == {"page": ([own, own], 2), "set": {own}, "none": None, "pair": (own, "text")}
    assert (found["page"].total, attach(session, None)) == (2, None)
    [row] = attach(session, copied(session.execute(sa.select(Post, Post.title).filter_by(id=1)).all()))
    assert (row.Post, row.title) == (own, "a")


def test_two_copies_of_a_row_give_one_object(session, post):
    one, other = attach(session, [post, copied(post)])
    assert one is other


def test_a_long_chain_needs_no_deep_stack(session):
    last = None
    for number in range(10, 1_210):
        last = Post(id=number, reply_to=last)
        orm.make_transient_to_detached(last)
    own = attach(session, last)
    assert (own.reply_to.id, len(session.identity_map)) == (1_208, 1_200)


@pytest.mark.parametrize("is_expired", [False, True])
def test_the_object_of_another_session_stays_there(engine, session, is_expired):
    with orm.Session(engine) as other:
        theirs = other.get(User, 2)
        if is_expired:
            other.commit()
        attach(session, theirs).level += 1
        assert theirs in other
        assert not other.dirty
    assert saved(session, "select level from admin") == [(4,)]


def test_one_copy_serves_two_sessions(engine, session, post):
    with orm.Session(engine) as other:
        one, two = attach_in_a_post(session, post), attach(other, post)
        one.author.options["theme"] = "dark"
        assert (two.author.options, list(other.dirty)) == ({}, [])


@pytest.mark.parametrize("has_row", [False, True])
def test_a_changed_copy_is_refused(session, post, has_row):
    held = [session.get(User, 1)] if has_row else []
    post.author.credits = 0
    with pytest.raises(ConfigError, match=r"User that was changed outside this session: write obj = attach"):
        attach(session, post)
    assert list(session) == held


def change(engine, statement):
    with engine.begin() as connection:
        connection.exec_driver_sql(statement)


def test_wrong_arguments_are_named(session, post):
    with pytest.raises(ConfigError, match=r"Post that has no row in the database: use session.add"):
        attach(session, Post(id=9))
    with pytest.raises(ArgumentTypeError, match="got a str: it takes a mapped object"):
        attach(session, "post")
    with pytest.raises(ArgumentTypeError, match="needs a session first, and got a Post"):
        attach(post, [])


def test_a_scoped_session(engine, post):
    scoped = orm.scoped_session(orm.sessionmaker(engine))
    attach_in_a_post(scoped, post).title = "new"
    assert saved(scoped, "select title from post where id = 1") == [("new",)]
    scoped.remove()


@pytest.mark.parametrize("is_scoped", [False, True])
def test_an_async_session(engine, session, post, is_scoped):
    needed("aiosqlite")
    aio = needed("sqlalchemy.ext.asyncio")

    async def charge():
        database = aio.create_async_engine(engine.url.set(drivername="sqlite+aiosqlite"))
        make = orm.sessionmaker(database, class_=aio.AsyncSession)
        session = aio.async_scoped_session(make, asyncio.current_task) if is_scoped else make()
        ada = await session.get(User, 1)
        own = attach(session, post)
        assert (own.author, own.title, len(own.fans)) == (ada, "a", 1)
        ada.credits -= 1
        await session.commit()
        await session.close()
        await database.dispose()

    asyncio.run(charge())
    assert saved(session, "select credits from user where id = 1") == [(109,)]


def test_sqlmodel(engine):
    sqlmodel = needed("sqlmodel")

    class Hero(sqlmodel.SQLModel, table=True):
        __tablename__ = "attached_hero"
        id: int = sqlmodel.Field(primary_key=True)
        name: str

    Hero.__table__.create(engine)
    with sqlmodel.Session(engine) as session:
        session.add(Hero(id=1, name="Ada"))
        session.commit()
        copy = copied(session.get(Hero, 1))
    with sqlmodel.Session(engine) as session:
        own = attach_in_a_post(session, copy)
        assert session.exec(sqlmodel.select(Hero).with_for_update()).one() is own
        own.name = "Bob"
        assert (own.model_dump(), copy.name) == ({"id": 1, "name": "Bob"}, "Ada")
        session.commit()
        assert session.exec(sqlmodel.select(Hero.name)).all() == ["Bob"]


def test_a_dynamic_relationship_of_an_attached_object_can_be_changed(engine, post):
    with orm.Session(engine) as session:
        own = attach_in_a_post(session, post)
        own.votes.append(Vote())
        assert attach(session, post) is own
        assert own.votes.count() == 1


@pytest.mark.parametrize("passed", [copied, lambda post: post])
def test_an_object_is_attached_after_a_change_of_its_dynamic_relationship(engine, passed):
    with orm.Session(engine, expire_on_commit=False) as session, session.begin():
        post = session.get(Post, 1)
        post.votes.append(Vote())
    with orm.Session(engine) as session:
        assert attach(session, passed(post)).votes.count() == 1
