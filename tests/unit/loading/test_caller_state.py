"""A refresh in the background has the state of its caller. If that is impossible or unsafe, the caller refreshes."""

from __future__ import annotations

import contextvars
import sqlite3
import threading
from contextlib import closing
from dataclasses import dataclass
from types import SimpleNamespace

import pytest

from crdtcache import Node
from crdtcache.testing import FakeClock
from tests.extras import needed

current = threading.local()


def refreshed(function, *arguments):
    """The result of a call that finds a stale one, and waits for the refresh wherever that runs."""
    clock = FakeClock()
    load = Node(clock=clock).cached(key=lambda *_: "k", ttl=10, stale_ttl=60, soft_timeout=60)(function)
    load.put("old", *arguments)
    clock.tick(11)
    return load(*arguments)


def place(*_):
    return "background" if threading.current_thread().name == "crdtcache renewal" else "caller"


@dataclass(slots=True)
class Holder:
    part: object

    def place(self):
        return place()


def in_a_variable(value):
    context = contextvars.Context()
    context.run(contextvars.ContextVar("session").set, value)
    return context.run(refreshed, place)


WAYS = {
    "argument": lambda value: refreshed(place, value),
    "attribute": lambda value: refreshed(place, SimpleNamespace(session=value)),
    "five deep": lambda value: refreshed(place, Holder(SimpleNamespace(all=[{"main": Holder(value)}]))),
    "bound method": lambda value: refreshed(Holder(value).place),
    "closure": lambda value: refreshed(lambda: place(value)),
    "default": lambda value: refreshed(lambda session=value: place()),
    "variable": in_a_variable,
    "inside a variable": lambda value: in_a_variable({"session": value}),
}


@pytest.mark.parametrize("way", WAYS)
def test_a_connection_keeps_the_refresh_in_its_caller(way):
    with closing(sqlite3.connect(":memory:")) as connection:
        assert (WAYS[way](connection), WAYS[way](object())) == ("caller", "background")


def test_a_row_leads_to_its_session_but_an_engine_serves_everybody():
    sqlalchemy, orm = needed("sqlalchemy"), needed("sqlalchemy.orm")

    class Row(orm.declarative_base()):
        __tablename__ = "rows"
        id = sqlalchemy.Column(sqlalchemy.Integer, primary_key=True)

    engine, row = sqlalchemy.create_engine("sqlite://"), Row()
    engine.connect().close()
    assert refreshed(place, row, engine, orm.sessionmaker(engine)) == "background"
    with orm.Session(engine) as session:
        session.add(row)
        assert refreshed(place, row) == "caller"
    engine.dispose()


def tenant():
    return getattr(current, "tenant", "public")


def test_a_thread_local_variable_is_found_behind_a_helper(monkeypatch):
    monkeypatch.setattr(current, "tenant", "acme", raising=False)
    assert refreshed(lambda: f"staff of {tenant()}") == "staff of acme"


def test_the_search_ends_in_a_circle_and_evaluates_no_lazy_object():
    class Lazy:
        def __getattribute__(self, name):
            asked.append(name)
            return object.__getattribute__(self, name)

    asked, circle = [], [Lazy()]
    circle.append(circle)
    assert (refreshed(place, circle), asked) == ("background", [])


def test_flask_hands_on_g_without_its_connection():
    flask = needed("flask")
    with flask.Flask(__name__).test_request_context(), closing(sqlite3.connect(":memory:")) as flask.g.db:
        flask.g.tenant = "acme"
        assert refreshed(lambda: [place(), flask.g.get("tenant"), "db" in flask.g]) == ["background", "acme", False]


def test_flask_babel_keeps_the_language_of_the_request():
    flask, babel = needed("flask"), needed("flask_babel")
    app = flask.Flask(__name__)
    babel.Babel(app, locale_selector=lambda: flask.request.args["language"] if flask.request else None)
    with app.test_request_context("/?language=de"):
        assert refreshed(lambda: [place(), babel.format_decimal(1.5)]) == ["background", "1,5"]
