"""An adapter refuses an older framework than it supports. A plain node does not."""

from importlib import metadata
from pathlib import Path

import pytest

from crdtcache.contrib._shared.requirements import OLDEST, require
from tests.extras import needed
from tests.system.contrib.support import script

ALL_ARE_OLD = """
    from importlib import metadata
    metadata.version = lambda _: "0.9.1"
"""


@pytest.fixture
def installed(monkeypatch):
    require.cache_clear()
    yield lambda version: monkeypatch.setattr(metadata, "version", lambda _: version)
    require.cache_clear()


@pytest.mark.parametrize("version", ["4.2.30", "5.12", "6.0.9", "6.0rc1"])
def test_an_older_release_is_told_the_minimum(installed, version):
    installed(version)
    with pytest.raises(ImportError) as raised:
        require("it", "Django")
    assert str(raised.value) == f"it needs Django 6.1 or later, and this is {version}: pip install --upgrade django"


@pytest.mark.parametrize("version", ["6.1", "6.1rc1", "6.1.4", "6.10", "10.0.dev1+local"])
def test_the_minimum_and_later_releases_pass(installed, version):
    installed(version)
    assert require("it", "Django") is None


def test_a_frozen_program_without_metadata_passes(installed, monkeypatch):
    monkeypatch.setattr(metadata.Distribution, "discover", lambda **_: iter(()))
    assert require("it", "Django") is None


def test_each_adapter_checks_before_it_imports_its_framework():
    said = script(f"""{ALL_ARE_OLD}
    import importlib, sys
    adapters = "celery django django_sessions dogpile fastapi flask limits responses"
    for name in adapters.split():
        try:
            importlib.import_module(f"crdtcache.contrib.{{name}}")
        except ImportError as error:
            print(str(error).split()[2])
    assert not {{"celery", "django", "fastapi", "flask"}} & set(sys.modules)
    """)
    assert " ".join(said.split()) == "Celery Django Django dogpile.cache FastAPI Flask-Caching limits Werkzeug"


@pytest.mark.parametrize(("module", "library"), [("fastapi_routes", "FastAPI"), ("flask_views", "Flask")])
def test_cached_pages_check_their_framework(module, library):
    said = script(f"""
    import crdtcache.contrib.responses
    {ALL_ARE_OLD}
    try:
        import crdtcache.contrib.responses.{module}
    except ImportError as error:
        print(error)
    """)
    assert said.startswith(f"crdtcache.contrib.responses needs {library} {OLDEST[library]} or later")


def test_a_plain_node_works_beside_older_frameworks():
    needed("sqlalchemy")
    said = script(f"""
    import django.db, fastapi, flask, sqlalchemy.orm
    {ALL_ARE_OLD}
    from crdtcache import Node
    from crdtcache.contrib.sqlalchemy import attach

    print(Node().cached(lambda number: 2 * number)(21))
    try:
        attach(sqlalchemy.orm.Session(), None)
    except ImportError as error:
        print(error)
    """)
    assert said.startswith("42\ncrdtcache.contrib.sqlalchemy needs SQLAlchemy 2.1 or later, and this is 0.9.1")


def test_the_manual_names_each_minimum():
    manual = (Path(__file__).parents[3] / "docs/platforms.md").read_text()
    assert [library for library, oldest in OLDEST.items() if f"{library} {oldest}" not in manual] == []
