"""A hit behaves as the value that was stored, or it is a miss: for random classes, on both tables, across releases.

`CLASS_SEEDS=1000` searches longer.
"""

import dataclasses
import os
import pickle
import random
import sys
from types import ModuleType
from typing import TypeVar

import attrs
import pydantic
import pytest

from crdtcache import EncodeError, Node
from crdtcache.values import format as values
from crdtcache.values import registry
from crdtcache.values.format import decode, encode
from crdtcache.values.registry import register_result
from tests.unit.values.generated import FAMILIES, Module, random_field

T = TypeVar("T")
pytestmark = [
    pytest.mark.parametrize("seed", range(int(os.environ.get("CLASS_SEEDS", "12")))),
    pytest.mark.parametrize("family", FAMILIES),
]


class Page[T](pydantic.BaseModel):
    items: list[T]


@pytest.fixture
def load(monkeypatch):
    def load(name: str, plan: Module) -> ModuleType:
        """Import a module as a new process would, which knows no earlier class of that module."""
        for stored in [each for each in registry._named if each.startswith(f"{name}.")]:
            del registry._named[stored]
        module = ModuleType(name)
        monkeypatch.setitem(sys.modules, name, module)
        print(plan.source())
        exec(compile(plan.source(), f"<{name}>", "exec", dont_inherit=True), vars(module))
        register_result(module.make)
        return module

    return load


def on_both_tables(function, argument) -> list:
    def outcome():
        try:
            return function(argument)
        except EncodeError:
            return None

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(values, "native", None)
        in_python = outcome()
    return [outcome(), in_python]


def behaviour(item, plan: Module):
    """What an application sees of `item`. `repr` tells 1 from True, and enum members that are equal."""
    attributes = [getattr(item, name) for name in ("kind", "derived", *(field.name for field in plan.fields))]
    if plan.family == "model":
        in_union = pydantic.TypeAdapter(type(item) | Page[int]).dump_json(item)
        serialized = item.model_dump_json(), item.model_dump(exclude_unset=True), in_union
    elif plan.family == "named tuple":
        serialized = item._asdict()
    else:
        serialized = attrs.asdict(item) if plan.family == "attrs" else dataclasses.asdict(item)
    return type(item), type(item.kind), repr((item, attributes, serialized))


@pytest.mark.thorough
def test_classes_of_one_name_in_two_modules_come_back_as_they_were(load, family, seed):
    rng, cache = random.Random(seed), Node(listen=None)
    plans = {name: Module.random(rng, family) for name in ("shop", "blog")}
    modules = {name: load(name, plan) for name, plan in plans.items()}
    for name, plan in plans.items():
        cached = cache.cached(modules[name].make)
        item = cached()
        expected = behaviour(item, plan)
        stored, by_python = on_both_tables(encode, item)
        assert stored == by_python
        cache[name] = item
        for hit in (*on_both_tables(decode, stored), cache[name], cached()):
            assert hit == item
            assert behaviour(hit, plan) == behaviour(decode(encode(hit)), plan) == expected
            if not plan.is_generic:
                assert behaviour(pickle.loads(pickle.dumps(hit)), plan) == expected
    if family == "model":
        pages = [Page[type(item)](items=[item]) for item in (module.make() for module in modules.values())]
        for page in pages:
            register_result(type(page))
        for page in pages:
            for hit in on_both_tables(decode, encode(page)):
                assert (type(hit), hit.model_dump_json()) == (type(page), page.model_dump_json())


@pytest.mark.thorough
def test_a_new_field_has_its_default_or_makes_a_miss(load, family, seed):
    rng = random.Random(seed)
    plan = Module.random(rng, family)
    stored = encode(load("shop", plan).make())
    field = random_field(rng, family, "new", is_new=True)
    plan = plan.adding(field)
    fresh = load("shop", plan).make()
    for hit in on_both_tables(decode, stored):
        if field.keeps_default:
            assert hit == fresh
            assert behaviour(hit, plan) == behaviour(fresh, plan)
        else:
            assert hit is None


@pytest.mark.thorough
def test_a_removed_field_does_not_show_and_is_kept_for_the_earlier_release(load, family, seed):
    rng = random.Random(seed)
    earlier = Module.random(rng, family)
    stored = encode(load("shop", earlier).make())
    plan = earlier.removing(rng.choice(earlier.fields))
    fresh = load("shop", plan).make()
    for hit in on_both_tables(decode, stored):
        assert behaviour(hit, plan) == behaviour(fresh, plan)
    if hasattr(fresh, "__dict__"):  # slots and tuples have no room for it
        rewritten = encode(decode(stored))
        assert load("shop", earlier).make() == decode(rewritten)
