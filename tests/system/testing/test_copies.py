"""Each simulated process has its own copy of the service, with all that the test has replaced."""

import importlib
import sqlite3
import sys
from contextlib import closing
from functools import partial
from pathlib import Path
from textwrap import dedent
from unittest.mock import patch  # noqa: TID253 - it is what users replace with

import pytest

from crdtcache import ConfigError
from crdtcache.testing import Simulation, chaos
from crdtcache.values import registry as classes
from tests.extras import needed

REPLACEMENTS = {
    "text": lambda _: patch("orders.DATABASE", "test"),
    "none": lambda _: patch("orders.client", "test"),
    "list": lambda _: patch("orders.REPLICAS", ["test"]),
    "entry": lambda orders: patch.dict(orders.CONFIG["databases"], main="test"),
    "attribute": lambda _: patch("orders.state.database", "test"),
    "frozen object": lambda orders: patch("orders.settings", orders.Settings("test")),
    "mock": lambda _: patch("orders.database", return_value="test"),
    "function": lambda _: patch("orders.database", lambda: "test"),
    "cached function": lambda _: patch("orders.cached_database", return_value="test"),
    "closure": lambda orders: patch("orders.find", orders.finder_of("test")),
    "partial": lambda _: patch("orders.connect", partial(str, "test")),
    "method": lambda _: patch("orders.Repository.database", autospec=True, return_value="test"),
    "method of one object": lambda _: patch("orders.repository.database", return_value="test"),
}


@pytest.fixture(autouse=True)
def _own_folder(monkeypatch, tmp_path):
    monkeypatch.syspath_prepend(Path(__file__).with_name("services"))
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("CRDTCACHE_PRIVATE", "1")
    monkeypatch.chdir(tmp_path)
    yield
    for name in [name for name in sys.modules if name.startswith(("orders", "written"))]:
        del sys.modules[name]


@pytest.fixture
def orders():
    return importlib.import_module("orders")


def write(**modules):
    Path("written").mkdir()
    for name, text in {"__init__": "", **modules}.items():
        Path(f"written/{name}.py").write_text(dedent(text))
    importlib.invalidate_caches()


def everywhere(sim, handler):
    return [sim.call(handler, at=host) for host in sim.hosts]


@pytest.mark.parametrize("kind", REPLACEMENTS)
def test_a_replacement_applies_in_each_process_also_after_a_restart(orders, kind):
    with REPLACEMENTS[kind](orders), Simulation("orders", 2) as sim:
        sim.fault("crash", "node-2", 0.1)
        sim.settle()
        assert everywhere(sim, "databases") == [{"real", "test"}] * 2


def test_replacements_begin_and_end_while_the_test_runs(orders):
    with Simulation("orders", 2) as sim:
        for kind, replacement in REPLACEMENTS.items():
            with replacement(orders):
                assert everywhere(sim, "databases") == [{"real", "test"}] * 2, kind
            assert everywhere(sim, "databases") == [{"real"}] * 2, kind


def test_a_patch_may_be_the_first_import_of_the_test():
    with Simulation("orders", 2) as sim, patch("orders.DATABASE", "test"):
        assert everywhere(sim, "databases") == [{"real", "test"}] * 2
    assert "orders" not in sys.modules


def test_a_connection_to_another_database_is_a_replacement(orders):
    other = sqlite3.connect("test", check_same_thread=False)
    with closing(other), patch("orders.connection", other), Simulation("orders", 1) as sim:
        assert sim.call("databases") == {"real", "test"}


def test_the_service_catches_the_exception_of_a_mock(orders):
    with patch("orders.database", side_effect=orders.Declined), Simulation("orders", 1) as sim:
        assert sim.call("pay") == "declined"


def test_each_process_keeps_its_own_state_id_and_time(orders):
    with Simulation("orders", 2) as sim:
        sim.call("seen.setdefault", "a", 1)
        assert [*everywhere(sim, "seen.copy"), orders.seen] == [{"a": 1}, {}, {}]
        assert len({*everywhere(sim, lambda own: own.WORKER), orders.WORKER}) == 3
        assert sim.call(lambda own: own.STARTED) == pytest.approx(1_700_000_000, abs=1)


@pytest.mark.parametrize("imports_main", [True, False])
def test_a_setting_is_replaced_before_another_module_uses_it(imports_main):
    write(
        config="FILE = 'real'\nhandlers = []",
        main="from written.config import *\nopen(FILE, 'a').close()\nhandlers.append(1)",
    )
    importlib.import_module("written.config").FILE = "test"
    if imports_main:
        importlib.import_module("written.main")
    with Simulation("written.main", 2) as sim:
        assert everywhere(sim, "handlers.copy") == [[1], [1]]
    assert not Path("real").exists()


def test_an_object_behind_an_lru_cache_is_changed_too(orders):
    orders.get_repository().database = lambda: "test"
    with Simulation("orders", 1) as sim:
        assert sim.call(lambda own: own.get_repository().database()) == "test"


@pytest.fixture
def with_variables(monkeypatch):
    needed("sqlalchemy")
    monkeypatch.setenv("SHOP_DATABASE", "sqlite:///real")
    write(
        main="""
        import os, sqlalchemy
        URL = os.environ["SHOP_DATABASE"]
        engine = sqlalchemy.create_engine(URL)
        QUEUE = "test" if os.getenv("SHOP_IS_TESTED") else "real"
        MAILS = "real"

        def all_names():
            return [URL.rpartition("/")[2], engine.url.database, QUEUE, MAILS]
        """
    )
    return importlib.import_module("written.main")


def test_a_variable_that_a_fixture_sets_outweighs_the_earlier_import(with_variables, monkeypatch):
    chaos("written.main")  # as when the tests are collected
    monkeypatch.setenv("SHOP_DATABASE", "sqlite:///test")
    monkeypatch.setenv("SHOP_IS_TESTED", "1")
    with_variables.MAILS = "test"
    with Simulation("written.main", 2) as sim:
        assert everywhere(sim, "all_names") == [["test"] * 4] * 2


def test_a_variable_whose_name_is_computed_and_a_new_folder_count_too(monkeypatch, tmp_path):
    write(main="import os\nPLACES = {'a': os.getenv('shop_url'.upper(), 'real'), 'b': os.path.abspath('db')}")
    importlib.import_module("written.main")
    chaos("written.main")
    monkeypatch.setenv("SHOP_URL", "sqlite:///test")
    monkeypatch.chdir("written")
    with Simulation("written.main", 1) as sim:
        assert sim.call("PLACES.copy") == {"a": "sqlite:///test", "b": str(tmp_path / "written/db")}


def test_a_patch_of_a_fixture_outweighs_a_variable(with_variables):
    chaos("written.main")
    with_variables.URL = "sqlite:///test"
    with Simulation("written.main", 2) as sim:
        assert everywhere(sim, "all_names") == [with_variables.all_names()] * 2


def test_a_variable_and_a_value_in_an_unknown_order_are_refused(with_variables, monkeypatch):
    monkeypatch.setenv("SHOP_DATABASE", "sqlite:///other")
    with pytest.raises(ConfigError, match="'URL' from the variable SHOP_DATABASE"), Simulation("written.main", 1):
        pass


def test_a_table_and_a_metric_serve_all_processes_and_later_tests():
    sqlmodel = needed("sqlmodel")
    registry = needed("prometheus_client").REGISTRY
    write(
        main="""
        from prometheus_client import Counter
        from sqlmodel import Field, SQLModel
        from crdtcache import Node

        cache = Node.from_env()
        visits = Counter("written_visits", "Visits")

        class WrittenRow(SQLModel, table=True):
            id: int = Field(primary_key=True)

            def node(self):
                return cache.name

        def visit():
            visits.inc()
            return WrittenRow(id=1).node()
        """
    )
    for _ in range(2):
        with Simulation("written.main", 2) as sim:
            assert [name[:6] for name in everywhere(sim, "visit")] == sim.hosts
    main = importlib.import_module("written.main")
    assert main.visit() == main.cache.name
    assert registry.get_sample_value("written_visits_total") == 5
    registry.unregister(main.visits)
    sqlmodel.SQLModel.metadata.remove(main.WrittenRow.__table__)


def test_a_request_of_flask_starts_only_the_backend_of_its_own_process():
    write(
        main="""
        from flask import Flask
        from crdtcache import Node
        from crdtcache.contrib.flask import CrdtCache

        node = Node.from_env()
        backend = CrdtCache(node)
        app = Flask("written")
        app.add_url_rule("/health", "health", lambda: "ok")
        """
    )

    def is_running(_):
        return importlib.import_module("written.main").node.running

    with Simulation("written.main:app", 2) as sim:
        for host, running in ("node-1", [True, False]), ("node-2", [True, True]):
            assert sim.call(lambda web: web.get("/health").text, at=host) == "ok"
            assert everywhere(sim, is_running) == running


def test_the_classes_of_earlier_runs_leave_room_for_those_of_later_ones(monkeypatch):
    monkeypatch.setattr(classes, "_learned", {})
    monkeypatch.setattr(classes, "_MOST_LEARNED", 1)
    write(
        main="""
        from dataclasses import dataclass
        from crdtcache import Node

        cache = Node.from_env()

        @dataclass
        class Cart:
            pass

        def is_stored():
            cache.get_or_set("cart", lambda: Cart())
            return "cart" in cache
        """
    )
    for _ in range(2):
        with Simulation("written.main", 1) as sim:
            assert sim.call("is_stored")


CREATE_A_TABLE = """
with sqlalchemy.create_engine("sqlite:///db", poolclass=sqlalchemy.NullPool).begin() as db:
    db.exec_driver_sql("CREATE TABLE once (id)")
"""


@pytest.mark.parametrize("line", ["os.mkdir('once')", CREATE_A_TABLE], ids=["folder", "table"])
def test_an_import_that_would_fail_in_a_second_real_process_fails(line):
    needed("sqlalchemy")
    write(main=f"import os, sqlalchemy\n{line}")
    with pytest.raises(Exception, match="exists"), Simulation("written.main", 2):
        pass
