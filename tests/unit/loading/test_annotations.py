"""Annotations that cannot be resolved switch nothing off, and keys do not depend on the version of Python."""

import importlib.util
import itertools
import sys
import textwrap
import typing

import pytest

from crdtcache.loading.keys.function_names import function_name
from crdtcache.node import Node

HEAD = """
import dataclasses, enum, typing
from dataclasses import dataclass
if typing.TYPE_CHECKING:
    from sqlite3 import Connection
    import nowhere
runs = []
"""
_numbers = itertools.count()


@pytest.fixture
def imported(tmp_path, monkeypatch):
    def load(text, name=None, **variables):
        name = name or f"annotated_{next(_numbers)}"
        path = tmp_path / f"{name}.py"
        path.write_text(text)
        spec = importlib.util.spec_from_file_location(name, path)
        module = importlib.util.module_from_spec(spec)
        vars(module).update(variables)
        monkeypatch.setitem(sys.modules, name, module)
        spec.loader.exec_module(module)
        return module

    return load


@pytest.fixture(params=["future", "deferred"])
def program(request, imported):
    first = "from __future__ import annotations" if request.param == "future" else ""
    return lambda text, **variables: imported(first + HEAD + textwrap.dedent(text), cache=Node(), **variables)


CASES = {
    "an argument for type checkers": """
        @dataclass
        class Order: number: int
        @cache.cached(ignore=["connection"])
        def load(connection: Connection = None) -> Order: runs.append(1); return Order(1)
        """,
    "an unknown name in the same hint": """
        @dataclass
        class Order: number: int
        @cache.cached
        def load() -> dict[nowhere.Key, list[Order] | Connection]: runs.append(1); return {1: [Order(1)]}
        """,
    "its own class": """
        @dataclass
        class Account:
            @staticmethod
            @cache.cached
            def load() -> Account: runs.append(1); return Account()
        load = Account.load
        """,
    "Self": """
        @dataclass
        class Basket:
            @classmethod
            @cache.cached
            def load(cls) -> typing.Self: runs.append(1); return cls()
        load = Basket.load
        """,
    "an alias and classes further down": """
        @cache.cached
        def load() -> Result: runs.append(1); return [Invoice([Position(2)])]
        @dataclass
        class Invoice:
            positions: list[Position]
            connection: Connection = None
        @dataclass
        class Position: count: int
        Result = list[Invoice]
        """,
    "a local class": """
        def make():
            @dataclass
            class Local: number: int
            @cache.cached(key="local")
            def load() -> Local: runs.append(1); return Local(1)
            return load
        load = make()
        """,
    "an argument of a class further down": """
        @cache.cached
        def find(query: Query) -> int: runs.append(1); return query.page
        @dataclass
        class Query: page: int
        load = lambda: find(Query(2))
        """,
    "a typed dict and an alias that names itself": """
        @dataclass
        class Leaf: number: int
        Tree = typing.Union[Leaf, list["Tree"]]
        class Page(typing.TypedDict): tree: Tree
        @cache.cached
        def load() -> Page: runs.append(1); return {"tree": [[Leaf(1)]]}
        """,
}


@pytest.mark.parametrize("case", CASES)
def test_the_function_runs_once(program, case):
    module = program(CASES[case])
    assert module.load() == module.load() == module.load()
    assert len(module.runs) == 1


def test_a_result_class_for_type_checkers_is_read_by_a_process_that_never_wrote_one(program, imported, caplog):
    from crdtcache.values import registry

    models = imported("import dataclasses\n@dataclasses.dataclass\nclass Voucher: code: str")
    module = program(
        """
        @cache.cached
        def load() -> Voucher: runs.append(1); return make("x")
        """,
        make=models.Voucher,
    )
    module.load()
    del registry._named[f"{models.__name__}.Voucher"], registry.WRITERS[models.Voucher]
    assert module.load() == models.Voucher("x")
    assert (module.runs, caplog.text) == ([1], "")


def test_a_class_that_no_annotation_names_is_learned_from_a_result(program):
    module = program("""
        @dataclass
        class Unnamed: number: int
        @cache.cached
        def load() -> Connection: runs.append(1); return Unnamed(1)
        """)
    assert module.load() == module.load()
    assert len(module.runs) == 1


def test_all_decorators_take_undefined_names(program):
    module = program("""
        @cache.cached(key="user:{user_id}", ignore=["connection"])
        def load(connection: Connection, user_id: int) -> nowhere.User: return "old"
        @cache.writes("user:{user_id}")
        def save(connection: Connection, user_id: int) -> Saved: return Saved(user_id)
        @cache.invalidates(load)
        def remove(connection: Connection, user_id: int) -> None: ...
        @dataclass
        class Saved: user_id: int
        """)
    module.save(None, 1)
    assert module.load(None, 1) == module.Saved(1)
    module.remove(None, 1)
    assert module.load(None, 1) == "old"


SHOP = """\
def rows(table):
    return [row for row in table if row]
def label(user):
    return f"{user.name} ({user.id})"
async def total(cart):
    async with cart.lock:
        return {"sum": sum(cart), "count": -1}
one, two, outer = (lambda: 1), (lambda: 2), (lambda x: lambda y: x + y)
"""


def test_each_function_of_a_file_has_a_name_of_its_own(imported):
    shop = imported(SHOP, "shop")
    functions = [shop.rows, shop.label, shop.total, shop.one, shop.two, shop.outer, shop.outer(1)]
    assert len({function_name(each, ()) for each in functions}) == len(functions)


@pytest.mark.parametrize("decorator", ["cached", "cached_many"])
@pytest.mark.parametrize("kind", ["def", "async def"])
def test_a_cached_function_has_its_own_type_hints(program, decorator, kind):
    module = program(f"""
        @cache.{decorator}(key="price:{{items}}")
        {kind} prices(items: list[str]) -> dict[str, Later]: ...

        class Shop:
            @cache.{decorator}(key="shop:{{items}}", ignore=["self"])
            {kind} prices(self, items: list[str]) -> dict[str, Later]: ...

        class Later: ...
    """)
    for function in module.prices, module.Shop.prices, module.Shop().prices:
        assert typing.get_type_hints(function) == {"items": list[str], "return": dict[str, module.Later]}
        assert list(function.__annotations__) == ["items", "return"]
