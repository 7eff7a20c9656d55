"""Only a GET takes a row from the cache, and a program pays only for what it uses."""

import contextvars
import dataclasses
import json
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from crdtcache import Node
from crdtcache.process.request_scope import RequestScope
from tests.extras import needed
from tests.system.transactions.serving import serving
from tests.system.transactions.test_attach import Post, User, attach, change, copied, engine, orm
from tests.system.transactions.test_attach_compared import contrib

__all__ = ["engine"]

CACHED = [10, {}, [7, 14], False]
CURRENT = [110, {"late": 1}, [7, 49, 56], False]


def run(*arguments):
    done = subprocess.run([sys.executable, *arguments], capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout), done.stderr


@pytest.mark.parametrize("site", ["fastapi", "flask", "django"])
@pytest.mark.parametrize(
    "options",
    ["followed", *(pytest.param(each, marks=pytest.mark.long) for each in ("", "middleware", "followed middleware"))],
)
def test_only_a_get_makes_no_query(site, options):
    needed(site), needed("aiosqlite")
    report, _ = run("-m", "tests.system.transactions.sites", site, *options.split())
    for name, outcome in report.items():
        assert outcome == ([CACHED, False] if name.startswith("GET") else [CURRENT, True]), name


@pytest.fixture(autouse=True)
def _no_cached_pages(monkeypatch):
    """Once any test has cached a page, a request would distrust the values of `put`, whose tags are unknown."""
    monkeypatch.setattr(RequestScope, "notes_results", False)


@pytest.fixture
def session(engine):
    contrib.follow_sessions()
    with orm.Session(engine) as session:
        yield session


@pytest.fixture
def ada(engine):
    """A copy of a user who has gone from 10 credits to 110 since."""
    with orm.Session(engine) as session:
        ada = copied(session.get(User, 1, options=[orm.selectinload(User.posts)]))
    change(engine, "update user set credits = 110 where id = 1")
    return ada


@dataclasses.dataclass
class Visitor:
    user: object


def cached_with(value):
    def load() -> Visitor:
        return "loaded"

    load = Node().cached(key="value")(load)
    load.put(value)
    return load


@pytest.mark.usefixtures("session")
@pytest.mark.parametrize("shape", [Visitor, lambda row: [*range(99), {"deep": [(row,)]}], lambda row: row])
def test_only_a_result_with_rows_is_loaded_again(ada, shape):
    of_rows, of_data = cached_with(shape(ada)), cached_with(shape("ada"))
    with serving("POST"):
        assert (of_rows(), of_data()) == ("loaded", shape("ada"))
    assert of_rows() != "loaded"


def test_a_batch_loads_its_rows_again(session, ada):
    load = Node().cached_many(key="user:{}")(lambda numbers: {each: session.get(User, each) for each in numbers})
    load.put(ada, 1)
    with serving("POST"):
        assert [each.credits for each in attach(session, load([1, 2])).values()] == [110, 20]


@pytest.mark.usefixtures("session")
def test_a_request_that_may_write_takes_no_row_from_the_load_of_another(ada, monkeypatch):
    miss = needed("crdtcache.loading.misses.miss")
    is_running, has_joined, wait = threading.Event(), threading.Event(), miss.FlightWait
    monkeypatch.setattr(miss, "FlightWait", lambda *arguments: has_joined.set() or wait(*arguments))

    @Node().cached(key="user")
    def load():
        if is_running.is_set():
            return "its own"
        is_running.set()
        has_joined.wait(30)
        return ada

    (other := threading.Thread(target=load)).start()
    is_running.wait(30)
    with serving("POST"):
        assert load() == "its own"
    other.join()
    assert has_joined.is_set()


def test_a_copy_from_get_is_read_at_once(engine, session, ada):
    change(engine, "update post set author_id = 2 where id = 2")
    with serving("POST"):
        own = attach(session, ada)
    assert (own.credits, [each.id for each in own.posts]) == (110, [1])


def test_its_collection_gets_a_new_member_that_the_session_has_changed(engine, session, ada):
    change(engine, "insert into post (id, author_id) values (3, 1)")
    session.get(Post, 3, options=[orm.lazyload(Post.author)]).title = "new"
    with serving("POST"):
        assert [each.title for each in attach(session, ada).posts] == ["a", "b", "new"]


def test_an_object_that_an_earlier_request_has_left_in_the_session_is_read_at_once(session, ada):
    with serving("GET"):
        own = attach(session, ada)
    with serving("POST"):
        assert attach(session, ada) is own
        session.get(User, 1, with_for_update=True).credits -= 1
    assert own.credits == 109


def test_a_filtered_collection_keeps_its_filter(engine, session):
    with orm.Session(engine) as first:
        cached = copied(first.get(User, 1, options=[orm.selectinload(User.posts.and_(Post.id == 2))]))
    change(engine, "update user set credits = 110")
    with serving("POST"):
        own = attach(session, cached)
    assert (own.credits, [each.id for each in own.posts]) == (110, [2])


@pytest.mark.parametrize(
    ("scope", "credits"),
    [
        ({"method": "GET"}, 10),
        ({"REQUEST_METHOD": "HEAD"}, 10),
        ({"method": "OPTIONS"}, 110),
        ({"type": "websocket"}, 110),
        ({"REQUEST_METHOD": "GET", "HTTP_SEC_WEBSOCKET_KEY": "key"}, 110),
    ],
)
def test_only_a_get_or_head_has_the_cached_row(session, ada, scope, credits):  # noqa: A002
    with serving(scope):
        assert attach(session, ada).credits == credits


def test_a_job_hits_but_reads_its_row(session, ada):
    with serving("POST"):
        pass  # as a test that has made a request before
    own = attach(session, cached_with(ada)())
    assert own.credits == 110


@pytest.mark.parametrize("method", ["GET", "POST"])
def test_a_task_that_outlives_its_request_takes_no_cached_row(session, ada, method):
    load = cached_with(ada)
    with serving(method):
        late = contextvars.copy_context()
    assert (late.run(load) == "loaded") == (method == "POST")
    assert late.run(attach, session, ada).credits == 110


def test_a_thread_with_the_request_of_a_finished_get_of_flask_takes_no_cached_row(engine, ada):
    """Flask-Executor runs its jobs so, and Flask-SocketIO the handlers of its messages."""
    flask = needed("flask")
    contrib.follow_sessions()
    app, jobs = flask.Flask("shop"), []

    def credits_():
        with orm.Session(engine) as session:
            return str(attach(session, ada).credits)

    @app.get("/")
    def view():
        jobs.append(flask.copy_current_request_context(credits_))
        return credits_()

    assert app.test_client().get("/").text == "10"
    with ThreadPoolExecutor() as pool:
        assert pool.submit(jobs[0]).result() == "110"


FIRST_USE = """
import json, sys
import sqlalchemy as sa
from sqlalchemy import orm
from tests.system.transactions import shop

engine = sa.create_engine("sqlite://")
shop.Base.metadata.create_all(engine)

def run(script):
    with orm.Session(engine) as session, session.begin():
        for statement in script:
            session.execute(sa.text(statement))

def calls():
    events = []
    for _ in range(2):
        events.clear()
        sys.setprofile(lambda *_: events.append(0))
        run(shop.RESET)
        sys.setprofile(None)
    return len(events)

before = calls()
from crdtcache import Node
cache = Node()
report = {"is cheap": calls() < 1.25 * before}
with orm.Session(engine) as session:
    cache["user"] = session.get(shop.Account, 1)
from crdtcache.contrib.sqlalchemy import attach
run(shop.OUTDATE)
with orm.Session(engine) as session:
    session.execute(sa.select(shop.Account.id).with_for_update()).all()
    report["after a lock"] = attach(session, cache["user"]).amount
print(json.dumps(report))
"""


def test_a_session_pays_little_for_the_cache_and_the_first_attach_trusts_no_open_transaction():
    assert run("-c", "import gc; gc.disable()" + FIRST_USE)[0] == {"is cheap": True, "after a lock": 110}


OUTDATED_ACCOUNT = """
import json, sys
import sqlalchemy as sa
from sqlalchemy import orm
from crdtcache import Node
from tests.system.transactions import shop

cache = Node()
engine = sa.create_engine("sqlite://", poolclass=sa.pool.StaticPool, connect_args={"check_same_thread": False})
shop.Base.metadata.create_all(engine)

@cache.cached(key="account", ignore=["session"])
def load(session):
    return session.get(shop.Account, 1)

with orm.Session(engine) as session, session.begin():
    for statement in shop.RESET:
        session.execute(sa.text(statement))
    load(session)
    for statement in shop.OUTDATE:
        session.execute(sa.text(statement))
from crdtcache.contrib.sqlalchemy import attach
"""

IN_LISTENERS = """
seen = []
tenant = cache.cached(key="tenant")(lambda: "acme")
sa.event.listen(orm.Session, "after_begin", lambda *_: seen.append(tenant()))
sa.event.listen(orm.Session, "before_flush", lambda session, *_: seen.append(attach(session, load(session)).amount))
for _ in range(2):
    with orm.Session(engine) as session, session.begin():
        session.get(shop.Order, 1).amount += 1
    cache.cached(key="other")(lambda: 0)()  # a miss outside of any listener
print(json.dumps(seen))
"""


def test_the_first_miss_and_the_first_attach_may_happen_in_a_listener():
    assert run("-c", OUTDATED_ACCOUNT + IN_LISTENERS)[0] == ["acme", 110, "acme", 110]


LATE_FASTAPI = """
import fastapi.testclient

app = fastapi.FastAPI()

@app.post("/")
def amount():
    with orm.Session(engine) as session:
        return attach(session, load(session)).amount

print(fastapi.testclient.TestClient(app).post("/").text)
"""


def test_the_first_post_is_known_if_fastapi_is_imported_after_all_cached_functions():
    needed("fastapi")
    assert run("-c", OUTDATED_ACCOUNT + LATE_FASTAPI)[0] == 110
