"""A signal handler may raise in the middle of a call, as for the soft time limit of Celery: its exception comes out."""

import msgpack
import pytest

from crdtcache import Node, assembly
from crdtcache.values import format as values


class Limit(TimeoutError):
    pass


@pytest.fixture(autouse=True)
def _in_python(monkeypatch):
    """The C code cannot be interrupted."""
    monkeypatch.setattr(values, "native", None)
    monkeypatch.setattr(assembly, "extension", None)


def _interrupt(monkeypatch, where, name):
    original = getattr(where, name)

    def interrupted(*_, **__):
        monkeypatch.setattr(where, name, original)
        raise Limit

    monkeypatch.setattr(where, name, interrupted)


def test_an_interrupted_lookup_is_no_miss(monkeypatch):
    node = Node()
    node["a"] = [1]
    _interrupt(monkeypatch, msgpack, "unpackb")
    with pytest.raises(Limit):
        node.get("a")
    assert node["a"] == [1]


def test_an_interrupted_write_does_not_blame_the_value(monkeypatch):
    node, packer = Node(), values._Packer()
    monkeypatch.setattr(values, "_packers", [packer])
    _interrupt(monkeypatch, packer, "pack")
    with pytest.raises(Limit):
        node["a"] = [1]
