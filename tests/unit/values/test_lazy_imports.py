"""A decorator runs no `lazy import` that an annotation names, and such classes are stored all the same."""

import annotationlib
import importlib
import sys
import typing

import pytest

import crdtcache

MODELS = """
from dataclasses import dataclass

@dataclass
class Order:
    number: int
"""
HEAD = """
import functools, typing
from dataclasses import dataclass
from crdtcache import Node
import lazy_facade
lazy import lazy_models
lazy from lazy_models import Order, Order as Purchase

cache = Node(ttl="1h", listen=None, control=False)
type Orders = list[Order]

@dataclass
class Basket:
    orders: "list[Order]"

def passing(function):
    return functools.wraps(function)(lambda *args: function(*args))

class Reader:
    def __call__(self, order: Order): ...
"""


@pytest.fixture
def load(tmp_path, monkeypatch):
    def load(text):
        (tmp_path / "lazy_models.py").write_text(MODELS)
        (tmp_path / "lazy_facade.py").write_text("lazy from lazy_models import Order")
        (tmp_path / "lazy_queries.py").write_text(HEAD + text)
        monkeypatch.syspath_prepend(tmp_path)
        return importlib.import_module("lazy_queries")

    yield load
    sys.modules["lazy_queries"].cache.close()
    for name in ("lazy_models", "lazy_facade", "lazy_queries"):
        sys.modules.pop(name, None)


@pytest.mark.parametrize(
    "hint",
    [
        *("Order", "Purchase", "'Order'", "list[Order] | None", "lazy_models.Order", "lazy_facade.Order"),
        *("Orders", "Basket", "T", "typing.Annotated[Order, lambda: 1]"),
    ],
)
def test_a_lazy_class_is_not_imported_and_is_an_argument_later(load, hint):
    queries = load(f"@cache.cached\ndef number[T: Order](order: {hint}): return order.number")
    assert "lazy_models" not in sys.modules
    order = importlib.import_module("lazy_models").Order
    assert [queries.number(order(1)), queries.number(order(2))] == [1, 2]


@pytest.mark.parametrize(
    "text",
    [
        "@cache.cached(key='n:{n}', tags=['t:{n}'])\nasync def read(n: int) -> Order: ...",
        "@cache.cached\n@passing\ndef read(n: int) -> Order: ...",
        "@cache.cached_many(key='n:{ids}')\ndef read(ids: list[int]) -> dict[int, Order]: ...",
        "@cache.cached\ndef read(n) -> Order: ...\n@cache.invalidates(read)\ndef write(n, order: Order): ...",
        "class Shop:\n    @cache.cached\n    def read(self) -> Order: ...",
        "def read(n, m) -> Order: ...\ncache.cached(functools.partial(read, 1))",
        "cache.cached(Reader())",
        "@cache.cached\nclass Report:\n    def __init__(self, order: Order): ...",
        "cache.cached(Reader().__call__)",
    ],
)
def test_no_kind_of_function_imports(load, text):
    load(text)
    assert "lazy_models" not in sys.modules


@pytest.mark.parametrize("kind", [crdtcache.Cached, crdtcache.AsyncCached, crdtcache.CachedMany])
def test_the_annotations_of_a_class_of_cached_functions_can_be_read(kind):
    assert type(annotationlib.get_annotations(kind)) is dict
    assert "key_of" in typing.get_type_hints(kind)


def test_a_cached_function_shows_its_own_annotations(load):
    queries = load("@cache.cached\ndef read(n: int) -> Order: ...")
    assert typing.get_type_hints(queries.read) == {"n": int, "return": queries.Order}
