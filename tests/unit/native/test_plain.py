"""The encoder and decoder in C against the Python code: the same bytes, the same values and the same errors.

`python -m tests.unit.native.test_plain SECONDS` goes on with further seeds for so long.
"""

from __future__ import annotations

import gc
import struct
import sys
import time
from collections import OrderedDict
from contextlib import suppress
from decimal import Decimal
from enum import IntEnum
from functools import partial
from random import Random
from unittest import mock  # noqa: TID253 - it takes the extension away for one call

import pytest

from crdtcache import MISSING, EncodeError, Node
from crdtcache.core.entry import VALUE, Packed
from crdtcache.node import parts_of
from crdtcache.values import format as values
from tests.unit.native import needs_extension

pytestmark = needs_extension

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


def part(rng, depth):
    if rng.random() < 0.003:
        return rng.choice(UNUSUAL)
    return container(rng, depth + 1) if rng.random() < 0.3 / depth**2 else atom(rng)


def container(rng, depth=1):
    count = rng.choice([0, 1, 1, 2, 3, 4, 15, 16, 17])
    if rng.random() < 0.5:
        return [part(rng, depth) for _ in range(count)]
    return {atom(rng): part(rng, depth) for _ in range(count)}


def damaged(rng, packed):
    at = rng.randrange(len(packed))
    put = rng.choice([b"", rng.randbytes(1), rng.choice(HEADS), rng.choice(HEADS) * rng.randrange(40)])
    return Packed(packed[:at] + put + packed[rng.choice([at, at + 1, at + 1, len(packed)]) :])


def exact(value):
    """Tells 1 from True and 1.0, one NaN from another, and two orders of a dict."""
    if type(value) is dict:
        return "dict", [exact(list(pair)) for pair in value.items()]
    if type(value) is list:
        return [exact(item) for item in value]
    return type(value), struct.pack("d", value) if type(value) is float else repr(value)


def outcome(function, *arguments):
    try:
        return exact(function(*arguments))
    except Exception as error:  # noqa: BLE001 - both sides must raise the same
        return type(error), str(error)


def compare(function, *arguments):
    """If the C code answers, the Python code must answer the same. Returns whether it did."""
    answer = getattr(values.native, function.__name__)(*arguments)
    if answer is NotImplemented:
        return False
    assert exact(answer) == outcome(function, *arguments)
    with mock.patch.object(values, "native", None):
        assert exact(answer) == outcome(function, *arguments), arguments
    return True


def fuzz(seed):
    """Returns how many values were encoded in C, and how many damaged ones were decoded there."""
    rng, encoded, decoded = Random(seed), 0, 0
    for _ in range(100):
        value = container(rng)
        if compare(values.encode, value, None):
            encoded += 1
            packed = values.encode(value)
            assert compare(values.encode, value, len(packed))
            assert not compare(values.encode, value, rng.choice([len(packed) - 1, rng.randrange(len(packed))]))
            assert compare(values.decode, packed)
            decoded += sum(compare(values.decode, damaged(rng, packed)) for _ in range(8))
        decoded += compare(values.decode, Packed(b"\x01" + rng.choice(HEADS) + rng.randbytes(rng.randrange(10))))
    return encoded, decoded


@pytest.mark.parametrize("seed", range(3))
def test_random_values_and_damaged_bytes(seed):
    encoded, decoded = fuzz(seed)
    assert encoded > 60
    assert decoded > 60


def fuzz_envelopes(seed):
    """Returns how many lookups of whole and of damaged values with tags were hits."""
    rng, node, hits = Random(seed), Node(), 0
    state = parts_of(node).state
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


@pytest.mark.parametrize("depth", [31, 32, 33, 500])
def test_nesting(depth):
    value = None
    for _ in range(depth):
        value = [value]
    packed = values.encode(value)
    assert compare(values.encode, value, None) == compare(values.decode, packed) == (depth <= 32)
    assert packed == b"\x01" + b"\x91" * depth + b"\xc0"


@pytest.mark.parametrize("size", [8_186, 8_187, 8_188, 65_535, 65_536])
@pytest.mark.parametrize("make", [lambda n: ["x" * n], lambda n: [b"x" * n], lambda n: [[0] * n]])
def test_sizes_around_the_buffer_and_the_long_forms(make, size):
    assert compare(values.encode, make(size), None) == (size <= 8_187)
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
    packed = values.encode(value)
    cut = [Packed(packed[:size]) for size in range(len(packed))]

    def blocks():
        for each in cut * 20:
            values.native.decode(each), values.native.decode(values.native.encode(value, None))
        gc.collect()
        return sys.getallocatedblocks()

    assert min(-blocks() + blocks() for _ in range(3)) < 500  # of 4,000 calls; other threads allocate, too


if __name__ == "__main__":
    end, seed = time.monotonic() + float(sys.argv[1]), 1_000
    while time.monotonic() < end:
        fuzz(seed := seed + 1), fuzz_envelopes(seed)
    print(f"{100 * (seed - 1_000)} values were equal")
