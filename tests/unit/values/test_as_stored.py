"""A value comes back as it was stored, and a function's result never gets a field that it did not have."""

import dataclasses
import enum
import sys
import types
import zlib
from typing import NamedTuple

import attrs
import pydantic
import pytest

import crdtcache
from crdtcache import EncodeError, MsgpackCodec, Node
from crdtcache.values import registry


class Order:
    class State(enum.StrEnum):
        PAID = "paid"


class Right(enum.IntFlag):
    READ = 1
    WRITE = 2


@pytest.fixture
def cache():
    with Node(listen=None, control=False) as node:
        yield node


@pytest.fixture
def pickling():
    with Node(listen=None, control=False, pickle_key="a key that only this test has") as node:
        yield node


def restart():
    """Forget the classes that this process has met, as another process has never met them."""
    for kind in registry._learned:
        for name in [name for name, known in registry._named.items() if known.kind is kind]:
            del registry._named[name]
    registry._learned.clear()
    registry._forget_shapes()


@pytest.mark.parametrize("member", [Order.State.PAID, Right.READ | Right.WRITE])
def test_a_member_stays_a_member_without_register(cache, member, each_encoder):
    cache["alone"] = member
    cache["inside"] = {"state": [member]}
    state = cache.cached(key="state")(lambda: {"state": member})
    state()
    restart()
    assert cache["alone"] is cache["inside"]["state"][0] is state.peek()["state"] is member


def test_a_member_whose_class_nobody_can_find_is_refused_but_a_function_learns_it(cache):
    local = enum.StrEnum("UnnamedSwitch", ["ON"])
    with pytest.raises(EncodeError, match=r"value\[0\] is a .*UnnamedSwitch.*register"):
        cache["switches"] = [local.ON]
    switch = cache.cached(key="switch")(lambda: local.ON)
    assert switch() is switch.peek() is local.ON
    restart()
    assert cache.get("switch", "missing") == "missing"


def test_a_member_and_its_text_are_one_argument_also_after_it_was_stored(cache):
    count = cache.cached()(lambda states: states)
    cache["state"] = Order.State.PAID
    assert count.key([Order.State.PAID]) == count.key(["paid"])


class Hidden:
    tag = 200

    def encode(self, value):
        return zlib.compress(MsgpackCodec().encode(value))

    def decode(self, data):
        return MsgpackCodec().decode(zlib.decompress(data))


@pytest.mark.parametrize("value", ["secret" * 9, b"secret" * 9, types.SimpleNamespace(token="secret" * 9)])
def test_nothing_bypasses_a_codec(value):
    with Node(listen=None, control=False, codec=Hidden(), pickle_key="a key that only this test has") as cache:
        cache["token"] = value
        assert cache["token"] == value
        assert "secret" not in repr(cache._assembly.converter.encoded(value, key="token"))


@dataclasses.dataclass
class Cart:
    lines: list
    index: dict


@pytest.mark.parametrize("padding", [0, 1_000])
def test_a_part_that_appears_twice_stays_one_object(pickling, padding):
    crdtcache.register(Cart)
    line = {"count": 1}
    pair = (line,)
    for _ in range(100):  # the later writes are tried in C
        pickling["plain"] = [*([] for _ in range(padding)), pair, pair]
        pickling["record"] = Cart([line], {"tea": line})
    plain, record = pickling["plain"], pickling["record"]
    assert plain[-1][0] is plain[-2][0]
    assert record.lines[0] is record.index["tea"]


def test_equal_parts_and_shared_constants_need_no_pickle(pickling):
    constant = (1, 2)
    assert pickling._assembly.converter.encoded([[], [], constant, constant], key="k")[0] == 2


def test_a_value_is_stored_if_only_its_pickle_is_small_enough():
    with Node(listen=None, control=False, max_value_bytes=50_000, pickle_key="a key that only this test has") as cache:
        cache["rows"] = rows = ["terms " * 1_000] * 100
        assert cache["rows"] == rows


KINDS = {
    "dataclass": "@dataclasses.dataclass\nclass Ticket:",
    "slots": "@dataclasses.dataclass(slots=True)\nclass Ticket:",
    "attrs": "@attrs.define\nclass Ticket:",
    "model": "class Ticket(pydantic.BaseModel):",
    "tuple": "class Ticket(NamedTuple):",
}
BEFORE = "title: str = 't'; owner: str = 'ada'"
CHANGES = {
    "gained": f"{BEFORE}; is_secret: bool = False",
    "lost": "title: str = 't'",
    "retyped": "title: str = 't'; owner: int = 7",
}


@pytest.fixture
def deploy(monkeypatch):
    def deploy(kind, fields):
        module = types.ModuleType("help_desk")
        vars(module).update(dataclasses=dataclasses, attrs=attrs, pydantic=pydantic, NamedTuple=NamedTuple)
        monkeypatch.setitem(sys.modules, "help_desk", module)
        exec(f"{KINDS[kind]}\n {fields}\n@dataclasses.dataclass\nclass Queue:\n first: Ticket", vars(module))
        return module

    return deploy


def queue_of(cache, module, runs):
    @cache.cached(key="queue", ignore=["module"])
    def queue():
        runs.append(module)
        return [module.Queue(module.Ticket())]

    return queue


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("pickles", [False, True])
def test_a_result_is_a_miss_only_if_a_class_in_it_has_changed(request, deploy, kind, change, pickles):
    cache, runs = request.getfixturevalue("pickling" if pickles else "cache"), []
    for fields, expected in (BEFORE, 1), (BEFORE, 1), (CHANGES[change], 2):
        module = deploy(kind, fields)
        if not pickles:
            crdtcache.register(module.Ticket)
            crdtcache.register(module.Queue)
        queue = queue_of(cache, module, runs)
        assert queue() == queue() == [module.Queue(module.Ticket())]
        assert len(runs) == expected


@pytest.mark.parametrize("kind", KINDS)
def test_a_value_of_set_gets_the_default_of_a_new_field(cache, deploy, kind):
    cache["ticket"] = crdtcache.register(deploy(kind, BEFORE).Ticket)(title="mine")
    ticket = crdtcache.register(deploy(kind, CHANGES["gained"]).Ticket)
    assert cache["ticket"] == ticket(title="mine")


def test_a_class_as_an_argument_counts_by_its_fields(cache, deploy):
    ask = cache.cached()(lambda schema: schema.__name__)
    keys = [ask.key(deploy("model", fields).Ticket) for fields in (BEFORE, BEFORE, CHANGES["gained"])]
    assert keys[0] == keys[1] != keys[2]
