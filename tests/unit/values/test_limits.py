"""Values and keys that are far too large or too deep are refused quickly, and what is stored can be read."""

import gc
import inspect
import itertools
import tracemalloc
from collections import OrderedDict, deque
from dataclasses import dataclass

import pytest
from hypothesis import given
from hypothesis import strategies as st

from crdtcache import EncodeError, KeyTypeError, Node, ValueTooLarge, register
from crdtcache.values.format import decode, encode
from crdtcache.values.size_precheck import room_after

LIMIT = 1_000_000
TEXT = "x" * 100_000


@pytest.fixture(autouse=True)
def _no_collections():
    """A collection at the recursion limit would leave no room for the finalizers of earlier tests' garbage."""
    gc.disable()
    yield
    gc.enable()


@dataclass(frozen=True)
class Report:
    pages: object


register(Report, name="tests.limits.Report")


def nested(wrap, inner, depth):
    for _ in range(depth):
        inner = wrap(inner)
    return inner


def ring():
    value = [TEXT]
    value.append(value)
    return value


LARGE = {
    "list": lambda: [TEXT] * 600,
    "tuple": lambda: (TEXT.encode(),) * 600,
    "dict": lambda: dict.fromkeys(range(600), TEXT),
    "keys": lambda: {(number, TEXT): 0 for number in range(600)},
    "set": lambda: {(number, TEXT) for number in range(600)},
    "rows": lambda: {"total": 600, "rows": [{"id": number, "body": TEXT} for number in range(600)]},
    "tail": lambda: [0] * 5_000 + [TEXT] * 600,
    "doubled": lambda: nested(lambda inner: [inner, inner], [], 60),
    "numbers": lambda: [[1.5] * 3_000] * 3_000,
    "object": lambda: Report([TEXT] * 600),
    "objects": lambda: [Report(TEXT)] * 600,
    "deque": lambda: deque([TEXT] * 600),
    "ordered": lambda: OrderedDict.fromkeys(range(600), TEXT),
    "half an emoji": lambda: ["\ud83d", *[TEXT] * 600],
    "hidden in a list": lambda: [*range(5), [TEXT] * 600, *range(5)],
    "hidden in a row": lambda: [{"id": 1}, {"id": [TEXT] * 600}, {"id": 3}],
    "hidden in many rows": lambda: [{"id": [TEXT] * 600 if number == 77 else number} for number in range(200)],
    "hidden behind an object": lambda: [*range(50), Report(0), [TEXT] * 600],
    "wide and doubled": lambda: [nested(lambda inner: [inner, inner], [], 60)] * 50,
    "wide ring": lambda: [*range(50), ring()],
    "hidden in a key": lambda: {(TEXT,) * 600: 0},
    "set of objects": lambda: {Report((number, TEXT)) for number in range(600)},
    "object in a set": lambda: {0, Report((TEXT,) * 600)},
    "long numbers": lambda: [1 << 800_000] * 600,
    "ring": ring,
    "text": lambda: "ä" * 20_000_000,
    "buffer": lambda: bytearray(20_000_000),
}


@pytest.mark.thorough
@pytest.mark.parametrize("name", LARGE)
def test_a_value_far_above_the_limit_is_refused_before_it_is_packed(each_encoder, name):
    value = LARGE[name]()
    tracemalloc.start()
    try:
        with pytest.raises(ValueTooLarge, match=f"limit of {LIMIT} bytes"):
            encode(value, LIMIT)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 5 * LIMIT


def test_the_estimate_calls_no_method_of_a_value():
    class Lazy(list):
        def __reduce_ex__(self, protocol):
            pytest.fail("the value was pickled")

    assert room_after([*range(50), Lazy()], LIMIT) > 0


atoms = st.none() | st.booleans() | st.integers() | st.floats() | st.text() | st.binary() | st.decimals(0, 9)
values = st.recursive(
    atoms,
    lambda inner: (
        st.lists(inner, max_size=40)
        | st.lists(inner).map(tuple)
        | st.dictionaries(st.text(), inner)
        | inner.map(Report)
        | st.frozensets(atoms)
    ),
)


@given(values)
def test_the_limit_is_exact_whatever_the_estimate(part):
    stored = encode([part, part])
    assert encode([part, part], len(stored)) == stored
    with pytest.raises(ValueTooLarge):
        encode([part, part], len(stored) - 1)


@pytest.mark.parametrize("inner", [0, [], {}, ()], ids=repr)
@pytest.mark.parametrize("limit", [None, LIMIT])
@pytest.mark.parametrize("depth", [1_022, 1_023, 1_024, 1_025])
def test_a_deep_value_is_refused_or_can_be_read(inner, depth, limit):
    try:
        stored = encode(nested(lambda part: [part], inner, depth), limit)
    except EncodeError as error:
        refusal = str(error)
    else:
        refusal = None
        assert encode(decode(stored)) == stored
    assert refusal is None or "too deep" in refusal


@pytest.mark.parametrize(
    "wrap",
    [lambda v: [v], lambda v: {1: v}, lambda v: deque([v]), lambda v: frozenset([v, 2]), Report],
    ids=["list", "dict", "deque", "frozenset", "dataclass"],
)
def test_the_stated_depth_holds_for_each_container(each_encoder, wrap):
    value = nested(wrap, 0, 100)
    assert decode(encode(value, LIMIT)) == value
    for depth, inner in itertools.product([101, 1_100], [0, "\ud800"]):
        with pytest.raises(EncodeError, match="the limit is 100 levels"):
            encode(nested(wrap, inner, depth), LIMIT)


def test_the_deepest_set_leaves_room_on_the_stack_for_its_caller(each_encoder):
    def encode_after(calls):
        return encode_after(calls - 1) if calls > 0 else encode(value, LIMIT)

    value = nested(lambda inner: frozenset([inner, 2]), 0, 100)
    assert decode(encode_after(100 - len(inspect.stack(0)))) == value


def test_a_value_past_the_depth_replaces_nothing_and_a_function_still_returns_it():
    cache = Node()
    deepest = nested(lambda inner: Report([inner]), 0, 50)
    cache.set("thread", deepest, tags=["forum"])
    with pytest.raises(EncodeError, match="the limit is 100 levels"):
        cache.set("thread", [deepest], tags=["forum"])
    assert cache["thread"] == deepest

    @cache.cached(key="levels:{depth}")
    def levels(depth):
        return nested(lambda inner: [inner], 0, depth)

    assert levels(100) == [levels(101)[0][0]]
    assert "levels:100" in cache
    assert "levels:101" not in cache


def test_the_limit_of_depth_spares_the_arguments_of_a_function():
    count = Node().cached(lambda tree: len(tree) + 1)
    assert count(nested(lambda inner: [inner], 0, 150)) == 2


def test_nested_sets_are_packed_in_linear_time():
    value = nested(lambda inner: frozenset([inner]), 0, 100)
    assert decode(encode(value)) == value


@pytest.mark.parametrize("depth", [16, 80, 2_000])
@pytest.mark.parametrize("state", [1, object()], ids=["storable", "not storable"])
def test_a_level_of_mixed_sets_does_not_double_the_work(each_encoder, depth, state):
    def write(_leaf):
        if next(writes) > 10 * depth:
            pytest.fail("the innermost item is packed again and again")
        return state

    writes, kind = itertools.count(), type("Leaf", (), {})
    leaf = register(kind, encode=write, decode=lambda _: leaf)()
    value = nested(lambda inner: frozenset([inner, 1, "a"]), leaf, depth)
    if state == 1 and depth < 100:
        assert decode(encode(value, LIMIT)) == value
    else:
        with pytest.raises(EncodeError):
            encode(value, LIMIT)


@pytest.mark.parametrize("wrap", [lambda inner: (inner,), lambda inner: ("a", inner)])
@pytest.mark.parametrize(
    "use",
    [
        lambda cache, key: cache.set(key, 1),
        lambda cache, key: cache.get(key),
        lambda cache, key: key in cache,
        lambda cache, key: cache.delete(key),
        lambda cache, key: cache.incr(key),
        lambda cache, key: cache.touch(key, 1),
        lambda cache, key: cache.inspect(key),
        lambda cache, key: cache.get_many([key]),
        lambda cache, key: cache.namespace("n").set(key, 1),
    ],
)
def test_a_key_that_nests_too_deep(wrap, use):
    with pytest.raises(KeyTypeError, match="nests more than 4 tuples"):
        use(Node(), nested(wrap, (), 5_000))


def test_a_deep_list_is_no_key():
    with pytest.raises(KeyTypeError, match="holds a list"):
        Node().set(nested(lambda inner: [inner], [], 5_000), 1)
