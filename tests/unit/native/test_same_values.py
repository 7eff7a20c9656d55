"""The encoder and decoder in C against the Python code: the same bytes, the same values and the same errors.

`python -m tests.unit.native.test_same_values SECONDS` goes on with further seeds for so long.
"""

import gc
import re
import struct
import sys
import time
from collections import OrderedDict, deque
from contextlib import suppress
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum, IntEnum
from functools import cache, partial
from inspect import getmembers_static, ismemberdescriptor
from random import Random
from unittest import mock  # noqa: TID253 - it takes the extension away for one call
from uuid import uuid4
from zoneinfo import ZoneInfo

import pytest

from crdtcache import MISSING, EncodeError, Node, register
from crdtcache.core.entry import VALUE, Packed
from crdtcache.node import assembly_of
from crdtcache.values import format as values
from crdtcache.values.registry import read_data
from tests.unit.native import needs_extension, rich_values

pytestmark = needs_extension
rich_values.register_all()

Level = IntEnum("Level", "LOW HIGH")
NUMBERS = [
    sign * (2**bits + step) for bits in (0, 5, 7, 8, 15, 16, 31, 32, 63) for step in (-1, 0, 1) for sign in (1, -1)
]
LENGTHS = [0, 1, 2, 3, 15, 16, 31, 32, 33, 255, 256]
UNUSUAL = [2**64, "half \ud83d", (1, 2), {3}, Decimal(1), Level.LOW, bytearray(b"a"), OrderedDict(a=1), object()]
HEADS = [bytes([head]) for head in (0x80, 0x81, 0x90, 0x91, 0xA1, *range(0xC0, 0xE0), 0xFF)]


def atom(rng):
    match rng.randrange(8):
        case 0:
            return rng.choice([None, True, False, 0.0, -0.0, float("inf"), float("nan")])
        case 1:
            return rng.choice(NUMBERS)
        case 2:
            return struct.unpack("d", rng.randbytes(8))[0]
        case 3:
            return rng.randbytes(rng.choice(LENGTHS))
        case 4:
            return "".join(rng.choices("aé€😀\0", k=rng.choice(LENGTHS)))
        case 5:
            return rng.getrandbits(rng.randrange(1, 64)) * rng.choice([1, -1])
    return "".join(rng.choices("abAB", k=rng.choice(LENGTHS[:9])))


def part(rng, depth, rich):
    if rng.random() < 0.003:
        return rng.choice(UNUSUAL)
    if rng.random() < 0.3 / depth**2:
        return container(rng, depth + 1, rich)
    if rng.random() < rich / depth:
        inner = partial(part, rng, depth + 1, rich)
        return rich_values.rich_container(rng, inner, partial(rich_values.rich_atom, rng))
    return rich_values.rich_atom(rng) if rng.random() < rich else atom(rng)


def container(rng, depth=1, rich=0.0):
    """`rich`: about this share of the parts have a type that MessagePack lacks."""
    count = rng.choice([0, 1, 1, 2, 3, 4, 15, 16, 17][: 6 if rich else None])
    if rng.random() < 0.5:
        return [part(rng, depth, rich) for _ in range(count)]
    return {atom(rng): part(rng, depth, rich) for _ in range(count)}


def damaged(rng, packed):
    at = rng.randrange(len(packed))
    put = rng.choice([b"", rng.randbytes(1), rng.choice(HEADS), rng.choice(HEADS) * rng.randrange(40)])
    return Packed(packed[:at] + put + packed[rng.choice([at, at + 1, at + 1, len(packed)]) :])


def exact(value):
    """Tells 1 from True and 1.0, one NaN from another, two orders of a dict, and all attributes of objects."""
    kind = type(value)
    if isinstance(value, dict):
        return kind, [exact(pair) for pair in value.items()]
    if isinstance(value, (list, tuple, deque)):
        return kind.__name__, [exact(item) for item in value]
    if kind in (set, frozenset):
        return kind, sorted(repr(exact(item)) for item in value)
    if kind.__module__ in (rich_values.__name__, "uuid") and not isinstance(value, Enum):
        slots = [exact(getattr(value, name, ...)) for name in slots_of(kind)]
        return kind, slots, exact(object.__getattribute__(value, "__dict__")) if kind.__dictoffset__ else None
    return kind, struct.pack("d", value) if kind is float else kind is not object and repr(value)


@cache
def slots_of(kind):
    return [name for name, _ in getmembers_static(kind, ismemberdescriptor)]


def outcome(function, *arguments):
    try:
        return exact(function(*arguments))
    except Exception as error:  # noqa: BLE001 - both sides must raise the same
        return type(error), re.sub("0x[0-9a-f]+", "", str(error))


def compare(function, *arguments):
    """`pack` or `decode` must give the same with and without the C code. Returns whether that has answered."""
    with_c = outcome(function, *arguments)
    with mock.patch.object(values, "native", None):
        assert with_c == outcome(function, *arguments), arguments
    in_c = values.native.decode if function is values.decode else values.native.encode
    with suppress(values.NoEncoding, values._NoRoom):
        return in_c(*arguments) is not NotImplemented
    return False


def fuzz(seed, rich=0.0):
    """Returns how many values were encoded in C, and how many damaged ones were decoded there."""
    rng, encoded, decoded = Random(seed), 0, 0
    for _ in range(100):
        value = container(rng, rich=rich)
        if compare(values.pack, value, None):
            encoded += 1
            packed = values.encode(value)
            compare(values.pack, value, len(packed))
            assert not compare(values.pack, value, rng.choice([len(packed) - 1, rng.randrange(len(packed))]))
            assert compare(values.decode, packed) or rich  # with an ExtType, or a field that is missing
            read_data(partial(compare, values.decode), packed)
            decoded += sum(compare(values.decode, damaged(rng, packed)) for _ in range(8))
        head = rng.choice([b"\x01", b"\x02"]) + rng.choice(HEADS)
        decoded += compare(values.decode, Packed(head + rng.randbytes(rng.randrange(10))))
    return encoded, decoded


@pytest.mark.parametrize("rich", [0.0, 0.6])
@pytest.mark.parametrize("seed", range(3))
def test_random_values_and_damaged_bytes(seed, rich):
    encoded, decoded = fuzz(seed, rich)
    assert encoded > 60
    assert decoded > 40


def python_calls(function, *arguments):
    calls = []
    gc.disable()  # finalizers are calls, too
    sys.setprofile(lambda frame, event, _: event == "call" and calls.append(frame.f_code.co_name))
    try:
        function(*arguments)
    finally:
        sys.setprofile(None)
        gc.enable()
    return calls


def test_query_results_need_no_python_code():
    at = datetime(2026, 1, 2, 3, 4, tzinfo=UTC)
    atoms = (uuid4(), Decimal("1.50"), at, at.date(), at.time(), at - at, {"a", "b"}, frozenset({1}))
    members = [rich_values.Colour.RED, rich_values.Status.PAID, rich_values.Rights.READ]
    kinds = [rich_values.Order, rich_values.Slotted, rich_values.Hashed, rich_values.Product, rich_values.Pair]
    value = [kind(first=atoms, second=members) for kind in kinds] + [rich_values.Product(first=1)]
    packed = values.encode(value)
    assert python_calls(values.native.encode, value, None) == python_calls(values.native.decode, packed) == []
    assert values.decode(packed) == value


def test_a_time_zone_is_looked_up_once_for_all_rows():
    one = [datetime(2026, 1, 2, tzinfo=ZoneInfo("Europe/Berlin"))]
    assert python_calls(values.native.encode, one * 50, None) == python_calls(values.native.encode, one, None)
    assert python_calls(values.decode, values.encode(one * 50)) == python_calls(values.decode, values.encode(one))


def test_a_model_has_its_field_names_once():
    assert values.encode(rich_values.Product(first=1, second=2)).count(b"first") == 1


@pytest.mark.parametrize("kind", [list, dict])
def test_an_encoder_that_empties_the_container_around_its_object(kind):
    class Vandal:
        pass

    register(Vandal, name=f"native.Vandal.{kind.__name__}", encode=lambda _: value.clear(), decode=str)
    parts = [Vandal(), *([n] for n in range(50))]
    value = parts if kind is list else dict(enumerate(parts))
    del parts
    assert values.native.encode(value, None) is NotImplemented


def test_a_signal_handler_that_raises_in_a_lookup_is_heard():
    interrupts = []

    class Key:
        def __hash__(self):
            if interrupts:
                raise interrupts.pop()
            return 1

    register(Key, name="native.Key", encode=lambda _: 0, decode=lambda _: Key())
    node = Node()
    node["k"] = {Key(): 1}
    interrupts.append(TimeoutError())
    with pytest.raises(TimeoutError):
        node.get("k")
    assert len(node["k"]) == 1


def test_a_value_is_encoded_once_although_it_could_be_pickled():
    class Counted:
        pass

    seen = []
    register(Counted, name="native.Counted", encode=seen.append, decode=lambda _: Counted())
    Node(pickle_key="k" * 32).set("k", [Counted()])
    assert len(seen) == 1


def fuzz_envelopes(seed):
    """Returns how many lookups of whole and of damaged values with tags were hits."""
    rng, node, hits = Random(seed), Node(), 0
    state = assembly_of(node).state
    for _ in range(100):
        with suppress(EncodeError):
            node.set(
                "k",
                rng.choice([atom, container])(rng),
                tags=rng.sample([*"abcdefghijklmnoé", "x" * 40], rng.choice([1, 3, 17])),
            )
            whole = state.table.entries["k"][VALUE]
            for envelope in (whole, *(damaged(rng, whole) for _ in range(8))):
                state.change(partial(state.backend.put, "k", envelope, 0), None)
                found = exact(node.get("k", MISSING))
                assert found == exact(Node.get(node, "k", MISSING)), envelope  # the class shows the Python method
                hits += found != exact(MISSING)
    return hits


def test_whole_and_damaged_values_with_tags():
    assert fuzz_envelopes(0) > 100


def test_each_head_with_each_number_of_bytes():
    answered = [
        compare(values.decode, Packed(bytes([1, head]) + fill * count))
        for head in range(256)
        for fill, count in [(b"", 0), *((fill, count) for fill in (b"\x00", b"\x80") for count in (1, 2, 4, 8))]
    ]
    assert sum(answered) > 180


@pytest.mark.parametrize("depth", [63, 64, 65, 100])
def test_nesting(depth):
    value = None
    for _ in range(depth):
        value = [value]
    packed = values.encode(value)
    assert compare(values.pack, value, None) == compare(values.decode, packed) == (depth <= 64)
    assert packed == b"\x01" + b"\x91" * depth + b"\xc0"


def test_a_stored_value_beyond_the_limit_of_depth_stays_readable():
    value = values.decode(Packed(b"\x01" + b"\x91" * 500 + b"\xc0"))
    for _ in range(500):
        [value] = value
    assert value is None


@pytest.mark.parametrize("size", [4_090, 4_091, 4_092, 65_535, 65_536])
@pytest.mark.parametrize("make", [lambda n: ["x" * n], lambda n: [b"x" * n], lambda n: [[0] * n]])
def test_sizes_around_the_buffer_and_the_long_forms(make, size):
    assert compare(values.pack, make(size), None)
    assert compare(values.decode, values.encode(make(size)))


@pytest.mark.parametrize("body", [b"\xdd\xff\xff\xff\xff", b"\xdc\x00\x40" * 30 + b"\x00" * 64, b"\x81\x90\x00", b""])
def test_false_claims_and_keys_that_cannot_be_hashed_are_declined(body):
    assert values.native.decode(Packed(b"\x01" + body)) is NotImplemented


def test_a_list_that_contains_itself_is_declined():
    loop = []
    loop += [loop, loop]
    assert values.native.encode(loop, None) is NotImplemented


@pytest.mark.slow
def test_nothing_leaks():
    value = {"text": "é" * 50, "rows": [{"n": 2**40, "raw": b"abc", "real": 1.5}] * 3}
    value["rich"] = [each for seed in range(8) if compare(values.pack, each := container(Random(seed), 2, 0.9), None)]
    packed = values.encode(value)
    cut = [Packed(packed[:size]) for size in range(0, len(packed), len(packed) // 200)]

    def blocks():
        for each in cut * 5:
            values.native.decode(each), values.native.decode(values.native.encode(value, None)[0])
        gc.collect()
        return sys.getallocatedblocks()

    assert min(-blocks() + blocks() for _ in range(3)) < 500  # of 1,000 calls; other threads allocate, too


if __name__ == "__main__":
    end, seed = time.monotonic() + float(sys.argv[1]), 1_000
    while time.monotonic() < end:
        fuzz(seed := seed + 1), fuzz(seed, 0.6), fuzz_envelopes(seed)
    print(f"{200 * (seed - 1_000)} values were equal")
