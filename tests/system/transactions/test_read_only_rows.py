"""A row with cached values is read-only: a write that may rest on them raises, and the database stays as it was."""

import asyncio
import copy
import pickle
from contextlib import nullcontext

import pytest

from crdtcache import ConfigError
from tests.extras import needed
from tests.system.transactions.serving import serving
from tests.system.transactions.test_attach import Post, User, Vote, attach, copied, engine, orm, post, sa, saved

__all__ = ["engine", "post"]

CREDITS = "select credits from user where id = 1"


@pytest.fixture
def session(engine, post):
    with orm.Session(engine) as session:
        yield session


@pytest.fixture
def own(session, post):
    """The post of a GET. Its author has 10 credits, and 110 in the database."""
    with serving("GET"):
        yield attach(session, post)


@pytest.fixture
def ada(engine, post):
    """A copy of a user without relationships, who has 10 credits there and 110 in the database."""
    with orm.Session(engine) as session:
        user = session.get(User, 1)
        orm.attributes.set_committed_value(user, "credits", 10)
        return copied(user)


CHANGES = {
    "column": lambda own: setattr(own.author, "credits", 9),
    "the cached value": lambda own: setattr(own.author, "credits", 10),
    "deferred column": lambda own: setattr(own.author, "story", "short"),
    "del": lambda own: delattr(own, "title"),
    "mutable": lambda own: own.author.options.update(theme="dark"),
    "flagged": lambda own: orm.attributes.flag_modified(own.author, "labels"),
    "subclass": lambda own: setattr(next(iter(own.fans)), "level", 4),
    "parent": lambda own: setattr(own, "author", None),
    "parent by a backref": lambda own: User(id=3, posts=[own]),
    "append": lambda own: own.author.posts.append(Post(id=3)),
    "a cached member again": lambda own: own.fans.add(next(iter(own.fans))),
    "clear": lambda own: own.fans.clear(),
    "replace": lambda own: setattr(own, "fans", set(own.fans)),
    "dynamic": lambda own: own.votes.append(Vote()),
    "delete": lambda own: orm.object_session(own).delete(own.author),
}


@pytest.mark.parametrize("change", CHANGES)
def test_a_change_raises_at_once(own, change):
    with pytest.raises(ConfigError, match=r"its values come from the cache.*session\.refresh"):
        CHANGES[change](own)


def test_delete_all_raises_at_the_flush(session, own):
    session.delete_all([own.author])
    with pytest.raises(ConfigError, match="cannot delete this Post"):
        session.commit()
    session.rollback()
    assert saved(session, "select count(*) from post") == [(2,)]


def test_other_rows_and_statements_are_written(session, own):
    session.add(Post(id=3, author=own.author))
    session.execute(sa.update(User).filter_by(id=1).values(credits=User.credits - 1))
    assert saved(session, "select credits, post.id from user, post where user.id = 1 and post.id = 3") == [(109, 3)]


RENEWALS = {
    "refresh": lambda session, ada: session.refresh(ada),
    "commit": lambda session, _: session.commit(),
    "rollback": lambda session, _: session.rollback(),
    "query": lambda session, _: session.get(User, 1, populate_existing=True),
}


@pytest.mark.parametrize("renewal", RENEWALS)
def test_a_row_that_is_read_anew_can_be_changed(session, own, renewal):
    ada = own.author
    RENEWALS[renewal](session, ada)
    ada.credits -= 1
    assert saved(session, CREDITS) == [(109,)]


def commit_without_expiry(session, _ada):
    session.expire_on_commit = False
    session.commit()


@pytest.mark.parametrize(
    "step",
    [
        lambda session, _: session.scalars(sa.select(User)).all(),
        lambda session, ada: session.refresh(ada, ["labels"]),
        lambda session, _: session.execute(sa.update(User).values(credits=User.credits + 1)),
        commit_without_expiry,
    ],
)
def test_a_row_that_keeps_a_cached_value_stays_read_only(session, own, step):
    step(session, own.author)
    with pytest.raises(ConfigError, match="cannot change credits of this User"):
        own.author.credits -= 1
    with pytest.raises(ConfigError, match="a lock does not protect"):
        session.get(User, 1, with_for_update=True)


@pytest.mark.parametrize(
    "lock",
    [
        sa.select(Vote.id).with_for_update(),
        sa.select(sa.select(User.id).with_for_update(read=True).subquery()),
        "select 1 from user for\nno key update",
        "select 1 from user for /* why */ share",
        "select 1 from user lock in share mode",
        "lock table user",
        "select pg_try_advisory_xact_lock(1)",
        "select get_lock('a', 1)",
        "begin immediate",
    ],
)
def test_a_lock_raises(session, own, lock):
    with pytest.raises(ConfigError, match=r"a lock does not protect a .* Lock first"):
        session.execute(sa.text(lock) if isinstance(lock, str) else lock)


@pytest.mark.parametrize(
    "sql", ["select 'for update'", "select 1 as lock -- for update", "create table stock_locks (id)"]
)
def test_a_word_is_no_lock(session, own, sql):
    session.execute(sa.text(sql))
    assert own.author.credits == 10


def test_the_next_transaction_may_lock(session, own):
    session.rollback()
    session.get(User, 1, with_for_update=True).credits -= 1
    assert saved(session, CREDITS) == [(109,)]


@pytest.mark.parametrize("join", [orm.Session.add, lambda session, row: session.merge(row, load=False)])
@pytest.mark.parametrize("was_attached", [False, True])
def test_a_copy_that_joins_a_session_in_another_way_is_read_only(engine, session, ada, join, was_attached):
    with serving("GET"), orm.Session(engine) as earlier:
        given = attach(earlier, ada) if was_attached else ada
    joined = join(session, given) or given
    with pytest.raises(ConfigError, match="cannot change credits"):
        joined.credits -= 1
    with pytest.raises(ConfigError, match="a lock does not protect"):
        session.get(User, 1, with_for_update=True)


def test_merge_does_not_copy_old_values_over_the_row(session, ada):
    with pytest.raises(ConfigError, match="cannot merge this User"):
        session.merge(ada)
    with pytest.raises(ConfigError, match="cannot change credits"):
        session.commit()
    session.rollback()
    assert saved(session, CREDITS) == [(110,)]


def test_merge_of_a_current_copy_gives_the_row_of_the_database(session):
    current = copied(session.get(User, 1))
    session.close()
    session.merge(current).credits -= 1
    assert saved(session, CREDITS) == [(109,)]


@pytest.mark.parametrize("is_added", [False, True])
def test_a_commit_does_not_pass_over_the_change_of_a_copy(session, post, is_added):
    post.author.credits -= 1
    if is_added:
        session.add(post)
        with pytest.raises(ConfigError, match="cannot change credits"):
            session.flush()
        session.rollback()
    with pytest.raises(ConfigError, match=r"change of User.credits.*obj = attach\(session, obj\)"):
        session.commit()
    assert saved(session, CREDITS) == [(110,)]


def test_a_deepcopy_is_no_change_but_can_be_changed(session, post):
    clone = copy.deepcopy(post)
    assert len(copy.deepcopy(post.author.posts)) == len(clone.author.posts) > 0
    session.commit()
    clone.author.posts.append(Post(id=3))
    with pytest.raises(ConfigError, match=r"cannot save the change of User\.posts"):
        session.commit()


@pytest.mark.parametrize("in_request", [False, True])
def test_a_change_that_only_shows_a_copy_fails_no_later_commit(session, post, in_request):
    with serving("GET") if in_request else session:
        session.get(User, 2)
        post.author.credits = 0
    session.get(User, 1).credits -= 1
    assert saved(session, CREDITS) == [(109,)]


@pytest.mark.parametrize("form", ["and_", "contains_eager", "criteria"])
def test_in_a_job_only_a_filtered_collection_is_read_only(engine, session, form):
    options = {
        "and_": [orm.selectinload(User.posts.and_(Post.id == 2))],
        "contains_eager": [orm.contains_eager(User.posts)],
        "criteria": [orm.selectinload(User.posts), orm.with_loader_criteria(Post, Post.id == 2)],
    }
    with orm.Session(engine) as first:
        [cached] = copied(first.query(User).join(User.posts).filter(Post.id == 2).options(*options[form]).all())
    ada = attach(session, cached)
    assert [each.id for each in ada.posts] == [2]
    with pytest.raises(ConfigError, match=r"cannot change (posts|author)"):  # either side may hear of it first
        ada.posts.clear()
    ada.credits -= 1
    assert saved(session, CREDITS) == [(109,)]


def in_async_session(engine, work):
    needed("aiosqlite")
    aio = needed("sqlalchemy.ext.asyncio")

    async def main():
        database = aio.create_async_engine(engine.url.set(drivername="sqlite+aiosqlite"), poolclass=sa.NullPool)
        async with aio.AsyncSession(database) as session:
            await work(session)
            await session.commit()

    asyncio.run(main())


@pytest.mark.parametrize("is_pickled", [False, True])
@pytest.mark.parametrize("method", [None, "GET", "POST"])
def test_an_async_session_refreshes_a_copy_before_it_changes_it(engine, session, method, is_pickled):
    row = session.get(Post, 1, options=[orm.lazyload(Post.author)])
    copy = pickle.loads(pickle.dumps(row)) if is_pickled else copied(row)

    async def rename(renaming):
        own = attach(renaming, copy)
        with pytest.raises(ConfigError, match="cannot change title"):
            own.title += "!"
        await renaming.refresh(own)
        own.title += "?"

    with serving(method) if method else nullcontext():
        in_async_session(engine, rename)
    assert saved(session, "select title from post where id = 1") == [("a?",)]


def test_an_async_session_that_has_locked_takes_no_copy(engine, post):
    async def charge(session):
        await session.execute(sa.select(User.id).with_for_update())
        attach(session, post)

    with pytest.raises(ConfigError, match="a lock does not protect"):
        in_async_session(engine, charge)


def test_an_async_session_changes_what_another_session_has_just_loaded_or_inserted(engine, session):
    session.expire_on_commit = False
    session.add(new := User(id=3, credits=30))
    session.commit()
    given = [session.get(User, 1), new]

    async def charge(charging):
        for user in attach(charging, given):
            user.credits -= 1

    in_async_session(engine, charge)
    assert saved(session, "select credits from user where id <> 2 order by id") == [(109,), (29,)]


@pytest.mark.parametrize("teardown", ["teardown_request", "teardown_appcontext"])
def test_a_teardown_of_flask_does_not_pass_over_the_change_of_a_copy(session, ada, teardown):
    app = needed("flask").Flask(__name__)
    app.get("/", endpoint="charge")(lambda: setattr(ada, "credits", 9) or "charged")
    getattr(app, teardown)(lambda _: session.commit())
    with pytest.raises(ConfigError, match=r"cannot save the change of User\.credits"):
        app.test_client().get("/")


def test_a_change_that_only_shows_a_copy_fails_no_later_request_or_job_of_flask(session, ada):
    app = needed("flask").Flask(__name__)
    app.get("/", endpoint="show")(lambda: setattr(ada, "credits", 0) or "shown")
    app.post("/", endpoint="commit")(lambda: session.commit() or "saved")
    with app.app_context():
        assert [app.test_client().open("/", method=each).text for each in ("GET", "POST")] == ["shown", "saved"]
        ada.credits = 1
    with app.app_context():
        session.commit()


def test_a_change_of_a_copy_fails_only_its_own_task_of_celery(session, ada):
    @needed("celery").Celery(set_as_current=False).task(shared=False)
    def work(*, changes, commits):
        if changes:
            ada.credits -= 1
        if commits:
            session.commit()

    steps = [{"changes": True, "commits": False}, {"changes": False, "commits": True}]
    assert [work.apply(kwargs=each).state for each in steps] == ["SUCCESS", "SUCCESS"]
    assert isinstance(work.apply(kwargs={"changes": True, "commits": True}).result, ConfigError)


def test_a_copy_can_be_cloned_into_a_new_row(session, ada):
    orm.make_transient(ada)
    ada.id = 7
    session.add(ada)
    assert saved(session, "select id, credits from user where id in (1, 7)") == [(1, 110), (7, 10)]
