"""A result that has read the visitor of Flask serves nobody else."""

import io
import logging
import threading

import pytest

from crdtcache import Node
from tests.extras import needed
from tests.waiting import eventually

flask = needed("flask")

READS = {
    "session": lambda: flask.session["name"],
    "request.args": lambda: flask.request.args["name"],
    "request.environ": lambda: flask.request.environ["QUERY_STRING"].removeprefix("name="),
    "g.user": lambda: flask.g.user,
    "g.account": lambda: flask.g.get("account"),
    "request.values": lambda: flask.render_template_string("{{ request.values.name }}"),
}


@pytest.fixture
def node():
    return Node()


def visit(name, view):
    app = flask.Flask(__name__)
    app.secret_key = "tests only"
    app.add_url_rule("/", "home", lambda: "")
    with app.test_request_context(query_string={"name": name}):
        flask.session["name"] = flask.g.user = flask.g.account = flask.request.values["name"]
        flask.g.db = io.StringIO()
        return view()


@pytest.mark.parametrize("read", READS)
def test_a_run_that_reads_its_visitor_is_not_stored(node, read, caplog):
    inner = node.cached(key="inner")(READS[read])
    outer = node.cached(key="outer")(lambda: inner() or None)
    many = node.cached_many(key="many:{}")(lambda ids: {1: READS[read]()})
    for name in ("Ada", "Bob"):
        assert visit(name, lambda: [outer(), inner(), many([1])[1], inner.refresh()]) == [name] * 4
    assert f"it reads Flask's {read}" in caplog.text
    assert "pass the value as an argument" in caplog.text


def test_a_run_that_reads_only_the_app_is_stored(node):
    runs = []
    inner = node.cached(key="inner")(lambda: "db" in flask.g and flask.g.db.read())

    @node.cached
    def footer():
        runs.append(inner())
        return flask.render_template_string("{{ url_for('home') }} {{ config.DEBUG }}")

    assert [visit(name, footer) for name in ("Ada", "Bob")] == ["/ False"] * 2
    assert len(runs) == 1


def log_that_calls(read):
    log = logging.Logger("of the site")  # noqa: LOG001 - no other test is to find its filter
    log.addHandler(logging.NullHandler())
    log.addFilter(lambda record: [read()])
    return log


@pytest.mark.parametrize("read", READS)
def test_what_the_log_reads_of_the_visitor_does_not_count(node, read):
    log, runs = log_that_calls(READS[read]), []
    log.addHandler(needed("flask.logging").default_handler)
    inner = node.cached(key="inner")(lambda: log.warning("asking the database"))
    outer = node.cached(key="outer")(lambda: runs.append(1) or inner())
    for name in ("Ada", "Bob"):
        visit(name, outer)
    assert len(runs) == 1


def test_a_copy_that_the_log_leaves_in_g_is_of_the_visitor(node):
    log = log_that_calls(lambda: flask.g.setdefault("language", flask.request.args["name"]))
    language = node.cached(key="language")(lambda: log.warning("asking") or flask.g.language)
    assert [visit(name, language) for name in ("Ada", "Bob")] == ["Ada", "Bob"]


def test_a_cached_function_that_the_log_calls_still_reads_its_visitor(node):
    name_of, names = node.cached(key="name")(READS["session"]), []
    log = log_that_calls(lambda: names.append(name_of()))
    for name in ("Ada", "Bob"):
        visit(name, lambda: log.warning("a visit"))
    assert names == ["Ada", "Bob"]


def test_what_names_the_tenant_is_no_read_of_the_visitor():
    cache, runs = Node(tenant=lambda: flask.request.args["name"] and flask.g.account), []
    inner = cache.cached(key="inner")(lambda: flask.g.account)
    outer = cache.cached(key="outer")(lambda: runs.append(1) or inner())
    assert [visit(name, outer) for name in ("Ada", "Bob") * 2] == ["Ada", "Bob"] * 2
    assert len(runs) == 2


def test_the_visitors_of_one_tenant_share_nothing_that_a_hook_has_left():
    account = Node(tenant=lambda: "acme").cached(key="account")(lambda: flask.g.account)
    assert [visit(name, account) for name in ("Ada", "Bob")] == ["Ada", "Bob"]


@pytest.mark.parametrize("is_loaded", [False, True])
@pytest.mark.parametrize(
    ("template", "texts", "run_count"),
    [
        ("since 1999", ["since 1999"] * 3, 1),
        ("{{ current_user.id }}", ["", "Ada", "Bob"], 3),
        ("{% include 'menu' %}", ["log in", "log out", "log out"], 3),
    ],
)
def test_under_flask_login_only_a_template_that_uses_the_user_reads_it(node, is_loaded, template, texts, run_count):
    login, app, runs = needed("flask_login"), flask.Flask(__name__), []

    class User(login.UserMixin):
        def __init__(self, name):
            self.id = name

    app.secret_key = "tests only"
    app.jinja_loader = needed("jinja2").DictLoader({"menu": "log {{ 'in' if current_user.is_anonymous else 'out' }}"})
    login.LoginManager(app).request_loader(lambda request: User(name) if (name := request.args["name"]) else None)
    fragment = node.cached(key="fragment")(lambda: runs.append(1) or flask.render_template_string(template))

    @app.get("/")
    def page():
        if is_loaded:
            login.current_user.get_id()
        return fragment()

    assert [app.test_client().get(f"/?name={name}").text for name in ("", "Ada", "Bob")] == texts
    assert len(runs) == run_count
    with app.test_request_context("/?name=Ada"):  # outside a run, a template gets the user itself, as before
        assert flask.render_template_string("{{ kind(current_user) }}", kind=lambda user: type(user) is User) == "True"


@pytest.mark.parametrize("fails", [False, True])
def test_a_caller_that_has_waited_gets_neither_the_result_nor_the_error(fails):
    cache, got = Node(), []
    bob = threading.Thread(target=lambda: got.append(visit("Bob", orders)))

    @cache.cached(key="orders")
    def orders():
        if flask.session["name"] == "Ada":
            bob.start()
            eventually(lambda: orders.cache_info().misses == 2)
            if fails:
                raise PermissionError
        return flask.session["name"]

    if fails:
        with pytest.raises(PermissionError):
            visit("Ada", orders)
    else:
        assert visit("Ada", orders) == "Ada"
    bob.join()
    assert got == ["Bob"]
