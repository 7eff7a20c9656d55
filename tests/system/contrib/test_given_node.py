"""An adapter that is given a node says which settings it cannot apply."""

import pytest
from flask import Flask
from flask_caching import Cache
from limits.storage import storage_from_string

import crdtcache.contrib.limits  # noqa: F401 - it registers the scheme
from crdtcache import Node
from crdtcache.contrib.dogpile import CrdtBackend

FLASK = {"CACHE_TYPE": "crdtcache.contrib.flask.CrdtCache"}
ADAPTERS = {
    "flask": lambda options: Cache(Flask(__name__), config={**FLASK, "CACHE_OPTIONS": {"WAIT": 2, **options}}),
    "dogpile": lambda options: CrdtBackend({"wait": 2, **options}),
    "limits": lambda options: storage_from_string("crdtcache://", **options),
}


@pytest.mark.parametrize("name", ADAPTERS)
def test_settings_beside_a_node_get_a_warning(name, caplog):
    ADAPTERS[name]({"node": Node(listen=None)})
    assert "ignores" not in caplog.text
    ADAPTERS[name]({"node": Node(listen=None), "maxsize": 5, "secret": "hush"})
    assert "ignores maxsize=, secret=:" in caplog.text
    assert "hush" not in caplog.text
