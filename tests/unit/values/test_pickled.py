"""Only a pickle that this application has signed for its key is ever loaded, and only by the application."""

from __future__ import annotations

import ast
import enum
import logging
import pickle
import threading
import urllib.request
import uuid
from collections import namedtuple
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from urllib.error import HTTPError

import pytest
import redis

import crdtcache
from crdtcache import ConfigError, EncodeError, Node, ValueTooLarge
from crdtcache.cluster.requests import answer, changes
from crdtcache.core.entry import VALUE, Packed
from crdtcache.testing import LocalCluster
from crdtcache.values.pickled import PICKLED

KEY = "the application's, with a comma"
loaded = []


def note_load():
    loaded.append(True)
    return "loaded"


class Tripwire:
    def __reduce__(self):
        return note_load, ()


class Status(enum.StrEnum):
    PAID = "paid"


class Basket:
    def __init__(self, things):
        self.things = things


Pair = namedtuple("Pair", "left right")


@pytest.fixture(autouse=True)
def _nothing_is_loaded_yet():
    loaded.clear()


def stored(node, key):
    return node._parts.roles.replica.table.entries[key][VALUE]


def plant(node, key, data):
    """Write bytes as a member could."""
    assert node._loads.put_loaded(key, Packed(data), None, node._loads.began(key))


def bad_pickles():
    """Each for the key of its name."""
    signed = Node(pickle_key=KEY)._parts.forms.encoded(Tripwire(), key="elsewhere")
    harmless = Node(pickle_key=KEY)._parts.forms.encoded(Basket([]), key="changed")
    return {
        "forged": Node(pickle_key="another")._parts.forms.encoded(Tripwire(), key="forged"),
        "swapped": signed,
        "changed": harmless[:33] + signed[33:],
        "zeros": bytes([PICKLED, *[0] * 32]) + signed[33:],
        "unsigned": bytes([PICKLED]) + signed[33:],
        "bare": signed[33:],
        "empty": bytes([PICKLED]),
    }


def read_in_every_way(node, key):
    return [node.get(key), node.peek(key), node.fetch(key), dict(node.items()).get(key), node.inspect(key)][:4]


def test_values_without_an_encoding_come_back_on_every_node_with_the_key():
    with LocalCluster(2, pickle_key=KEY) as cluster:
        one, other = cluster
        events = []
        other.on("set", prefix="set", call=events.append)
        long, identity = "k" * 2_000, uuid.uuid4()
        one["set"], one[long], one[identity], one["class"] = Basket([1]), Basket([2]), Basket([3]), Basket
        one.set_many({"many": Basket([4])})
        one.add("added", Basket([5]), confirm="region")
        one.setdefault("default", Basket([6]))
        one.get_or_set("loaded", lambda: Basket([7]))
        one.writes("written")(lambda: Basket([8]))()
        assert cluster.converged()
        keys = ["set", long, identity, "many", "added", "default", "loaded", "written"]
        assert [other[key].things[0] for key in keys] == [1, 2, 3, 4, 5, 6, 7, 8]
        assert other.pop("class") is Basket
        assert len(dict(other.items())) == 8
        assert other.wait_handled()
        assert events[0].value.things == [1]


def test_the_safe_format_is_the_first_choice_if_it_keeps_all_classes():
    node = Node(pickle_key=KEY)
    for value in ({"a": [1, (2, {3})]}, Decimal(1), datetime.now(UTC), Path("a"), 1 << 70, "half \ud83d"):
        node["k"] = value
        assert stored(node, "k") == Node()._parts.forms.encoded(value)
    for value in (Status.PAID, Pair(1, 2), bytearray(b"a")):
        node["k"] = value
        assert type(node["k"]) is type(value)
    node["k"] = {"status": [Status.PAID]}
    assert node["k"]["status"][0] is Status.PAID

    class Local(enum.StrEnum):
        A = "a"

    node["k"] = Local.A  # pickle cannot name its class
    assert node["k"] == "a"


def test_a_node_without_a_key_neither_writes_nor_loads_a_pickle():
    node = Node()
    with pytest.raises(EncodeError, match=r"has no encoding.*pickle_key="):
        node["k"] = Basket([])
    plant(node, "k", Node(pickle_key=KEY)._parts.forms.encoded(Tripwire(), key="k"))
    assert read_in_every_way(node, "k") == [None] * 4
    assert "pickle_key=" in node.inspect("k")
    assert not loaded


def test_bad_pickles_of_a_member_are_misses_that_are_counted_and_logged_once(caplog):
    with Node(listen="127.0.0.1:0", pickle_key=KEY) as node, Node([node.status()["address"]], listen=None) as member:
        bad = bad_pickles()
        for key, data in bad.items():
            plant(member, key, data)
        assert member.wait_replicated(timeout=20).ok
        with caplog.at_level(logging.WARNING, "crdtcache"):
            assert [node.get(key) for key in bad] == [None] * len(bad)
            assert node.stats()["unreadable"] == len(bad)
            assert all(read_in_every_way(node, key) == [None] * 4 and key not in node for key in bad)
        assert caplog.text.count("no key of this process has signed") == 1
        assert not loaded
        plant(member, "elsewhere", bad["swapped"])  # where it belongs, the same bytes are loaded
        assert member.wait_replicated(timeout=20).ok
        assert node["elsewhere"] == "loaded"


def test_bad_pickles_on_the_disk_are_misses(tmp_path):
    bad = bad_pickles()
    with Node(listen=None, path=tmp_path) as intruder:
        for key, data in [*bad.items(), ("elsewhere", bad["swapped"])]:
            plant(intruder, key, data)
    with Node(listen=None, path=tmp_path, pickle_key=KEY) as node:
        assert [node.fetch(key) for key in bad] == [None] * len(bad)
        assert not loaded
        assert node["elsewhere"] == "loaded"


def test_the_ports_and_the_command_line_neither_load_a_pickle_nor_write_one():
    token = uuid.uuid4().hex
    with Node(listen=None, pickle_key=KEY, resp="127.0.0.1:0", http=f":{token}@127.0.0.1:0") as node:
        host, _, port = node.status()["resp"].rpartition(":")

        def web(key, data=None):
            url, method = f"http://{node.status()['http']}/keys/{key}", "GET" if data is None else "PUT"
            request = urllib.request.Request(url, data, {"Authorization": f"Bearer {token}"}, method=method)
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=20) as response:
                return response.status

        with redis.Redis(host, int(port)) as client:
            node["good"] = Tripwire()
            with pytest.raises(redis.ResponseError, match="WRONGTYPE"):
                client.get("good")
            with pytest.raises(HTTPError, match="406") as refused:
                web("good")
            refused.value.close()
            assert answer(node, node._loads, {"do": "get", "key": "good"})["value"].startswith("<a pickle of")
            assert answer(node, node._loads, {"do": "inspect", "key": "good"})["found"]
            assert not loaded

            for key, data in [*bad_pickles().items(), ("good", stored(node, "good"))]:
                for write in (client.set, web):
                    node.delete(key)
                    write(key, bytes(data))
                    assert type(node[key]) in (bytes, str)
            node["good"] = Tripwire()
            client.rename("good", "moved")
            assert node.get("moved") is None
        assert not loaded


def test_watching_from_the_command_line_loads_no_pickle():
    node = Node(pickle_key=KEY)
    watching, close = changes(node, {})
    node["k"] = Tripwire()
    assert next(watching)["value"].startswith("<a pickle of")
    close()
    assert not loaded


def test_the_first_key_signs_and_all_verify():
    keys = ["old"]
    node = Node(pickle_key=lambda: keys)
    node["a"] = Basket([1])
    keys = ["new", b"old"]
    node["b"] = Basket([2])
    assert (node["a"].things, node["b"].things) == ([1], [2])
    keys = "new"
    assert (node.get("a"), node["b"].things) == (None, [2])


def test_what_cannot_be_pickled_or_loaded(monkeypatch):
    node = Node(pickle_key=KEY, max_value_bytes=1_000)
    node["k"] = Basket([])
    with pytest.raises(EncodeError, match="cannot be pickled") as refused:
        node["k"] = threading.Lock()
    assert isinstance(refused.value, pickle.PickleError)
    with pytest.raises(ValueTooLarge):
        node["k"] = Basket("x" * 1_000)
    assert node["k"].things == []
    monkeypatch.setattr(pickle, "loads", lambda _: Basket.gone)
    assert node.get("k") is None


def test_the_key_is_checked_and_never_shown():
    for wrong in ("", [], 5, [KEY, ""]):
        with pytest.raises(ConfigError, match="pickle_key= must be text"):
            Node(pickle_key=wrong)
    assert Node(pickle_key=KEY).status()["settings"]["pickle_key"] == "***"


def test_one_module_imports_pickle():
    def imports(path):
        for part in ast.walk(ast.parse(path.read_text())):
            if isinstance(part, ast.Import):
                yield from (alias.name for alias in part.names)
            elif isinstance(part, ast.ImportFrom):
                yield part.module

    files = [path for path in Path(crdtcache.__file__).parent.rglob("*.py") if "pickle" in path.read_text()]
    assert [path.name for path in files if "pickle" in imports(path)] == ["pickled.py"]
