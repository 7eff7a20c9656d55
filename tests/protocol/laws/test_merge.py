"""The laws of merge: commutative, associative, idempotent, monotone, whatever stands under one version.

Contents that differ under one version are a duplicated identity; the laws hold for them too, or such a cluster
would never agree.
"""

import random
from functools import reduce
from itertools import permutations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from crdtcache.core.entry import (
    AS_OF,
    COUNT,
    DEAD,
    EXPIRES,
    GHOST,
    LIVE,
    STATE,
    TOUCH,
    TOUCHER,
    VALUE,
    Entry,
    Key,
    Packed,
    Version,
    dead_entry,
    key_bytes,
    live_entry,
    merge,
    order_of,
    version_of,
)
from crdtcache.core.map.counter_value import with_later_expiry
from crdtcache.errors import EncodeError, KeyTypeError
from tests import strategies as draw

few = st.integers(1, 2)
#: Few versions and few expiries, so that most draws meet; every state, any value.
entries = st.one_of(
    draw.entries(st.tuples(few, few)),
    st.builds(
        lambda version, expiry, expires, state, value: (
            *version,
            *expiry,
            expires,
            draw.load_time(*version),
            state,
            None if state == GHOST else value,
        ),
        st.tuples(few, few),
        st.tuples(few, few),
        st.sampled_from([0, 5, 9]),
        st.sampled_from([LIVE, GHOST, 3, 4]),
        draw.values,
    ),
    st.builds(
        lambda version, removed: dead_entry(*version, removed, draw.load_time(*version)),
        st.tuples(few, few),
        draw.removed,
    ),
)


def typed(entry: Entry) -> tuple[object, ...]:
    """Equal only where the bytes on the wire are: 1 is not True is not 1.0, and -0.0 is not 0.0."""
    return (*entry[:VALUE], type(entry[VALUE]), repr(entry[VALUE]))


def expiry(entry: Entry) -> tuple[int, ...]:
    return entry[TOUCH], entry[TOUCHER], entry[EXPIRES]


@given(entries, entries)
def test_merge_is_commutative(a: Entry, b: Entry) -> None:
    assert typed(merge(a, b)) == typed(merge(b, a))


@given(entries, entries, entries)
def test_merge_is_associative(a: Entry, b: Entry, c: Entry) -> None:
    results = {typed(merge(merge(x, y), z)) for x, y, z in permutations((a, b, c))}
    results |= {typed(merge(x, merge(y, z))) for x, y, z in permutations((a, b, c))}
    assert len(results) == 1


@given(entries, entries)
def test_merge_is_idempotent_and_gives_back_what_it_was_given_where_nothing_is_added(a: Entry, b: Entry) -> None:
    assert merge(a, a) is a
    both = merge(a, b)
    assert merge(both, b) is both
    assert typed(merge(both, a)) == typed(both)


@given(entries, entries)
def test_merge_is_monotone_in_version_state_and_expiry(a: Entry, b: Entry) -> None:
    both = merge(a, b)
    assert order_of(both) == max(order_of(a), order_of(b))
    for entry in (a, b):
        if entry[:2] == both[:2]:
            if both[STATE] != DEAD:
                assert expiry(both) >= expiry(entry)
            elif entry[STATE] == DEAD and entry[EXPIRES]:
                assert 0 < both[EXPIRES] <= entry[EXPIRES]  # it ended with the first expiry
            assert (both[STATE] == DEAD) >= (entry[STATE] == DEAD)
            assert (both[STATE] != GHOST) >= (entry[STATE] != GHOST)


@given(entries, entries)
def test_an_expiry_never_outlives_its_version(a: Entry, b: Entry) -> None:
    if order_of(a) > order_of(b):
        assert merge(a, b) is a


#: The versions of one register: its writer has written each number once, and others may have touched any of them.
registers = st.builds(
    lambda stamp, expiry, expires: (stamp, 1, *expiry, expires, 1, COUNT, stamp),
    st.integers(1, 3),
    st.tuples(st.integers(1, 3), few),
    st.sampled_from([0, 5, 9]),
)
ended = st.builds(lambda entry: (*entry[:STATE], DEAD, None), registers)


def joined(a: Entry, b: Entry) -> Entry:
    """What a replica holds that has one version of a register and is offered another one."""
    return merge(with_later_expiry(a, b), with_later_expiry(b, a))


@given(registers, registers, registers)
def test_a_register_keeps_its_latest_number_and_its_latest_expiry(a: Entry, b: Entry, c: Entry) -> None:
    results = {joined(joined(x, y), z) for x, y, z in permutations((a, b, c))}
    results |= {joined(x, joined(y, z)) for x, y, z in permutations((a, b, c))}
    assert results == {(*max(a, b, c)[:TOUCH], *max(map(expiry, (a, b, c))), *max(a, b, c)[AS_OF:])}
    assert joined(a, a) is a


@given(st.lists(st.one_of(registers, ended), min_size=2, max_size=4), st.randoms(use_true_random=False))
def test_replicas_agree_on_a_register_that_some_of_them_let_expire(held: list[Entry], rng: random.Random) -> None:
    """Which expiry is left may depend on the order, as with a touch that comes too late. It is the same everywhere."""
    for _ in range(40):
        i, j = rng.sample(range(len(held)), 2)
        held[i] = joined(held[i], held[j])
    for _ in range(4):
        held = [reduce(joined, held, mine) for mine in held]
    assert len({typed(entry) for entry in held}) == 1


def test_a_load_that_ended_after_a_change_loses_against_it() -> None:
    changed, loaded = live_entry(5, 1, 0, "new"), live_entry(9, 2, 0, "old", as_of=3)
    assert merge(changed, loaded) is merge(loaded, changed) is changed
    assert merge(dead_entry(5, 1), loaded) == dead_entry(5, 1)
    assert merge(live_entry(2, 1, 0, "older"), loaded) is loaded


@given(st.tuples(few, few), draw.values, st.integers(1, 9), st.integers(1, 9))
def test_what_beats_what_at_one_version(version: tuple[int, int], value: object, earlier: int, more: int) -> None:
    live = live_entry(*version, earlier, value)  # type: ignore[arg-type]
    ghost = (*live[:STATE], GHOST, None)
    dead = (*live[:STATE], DEAD, None)
    newer = (*live[:STATE], 7, b"")
    touched = (*version, version[0] + 1, 9, earlier + more, live[AS_OF], GHOST, None)
    assert merge(ghost, live) is live  # a value fills a ghost
    assert merge(live, dead) is dead  # dead beats live
    assert merge(newer, dead) is dead
    assert merge(newer, live) is newer
    assert expiry(merge(live, touched)) == expiry(touched)
    assert merge(live, touched)[VALUE] is value
    assert merge(dead, touched) is dead  # a touch that comes too late says nothing of its end
    assert merge(dead, touched)[STATE] == DEAD  # a touch never revives


@given(st.tuples(draw.stamps, draw.origins).map(lambda pair: Version(*pair)))
def test_a_version_is_read_back_from_its_text(version: Version) -> None:
    assert Version.parse(str(version)) == version
    assert version_of(live_entry(*version, 0, None)) == version


@given(*(st.tuples(draw.words64, draw.words64).map(lambda pair: Version(*pair)) for _ in range(2)))
def test_texts_of_versions_sort_as_versions_do(a: Version, b: Version) -> None:
    assert (str(a) < str(b)) == (a < b)


ZEROS = "0" * 16


@pytest.mark.parametrize(
    "half", ["", "0" * 15, " " * 16, "g" * 16, "A" * 16, "+" + "0" * 15, "0_" * 8, "0x" + "0" * 14]
)
def test_almost_a_version_is_none(half: str) -> None:
    for text in (f"{half}-{ZEROS}", f"{ZEROS}-{half}", f"{half}{ZEROS}", f"{ZEROS}-{ZEROS}-{half}"):
        with pytest.raises(ValueError, match="not a version"):
            Version.parse(text)


@given(draw.keys, draw.keys)
def test_keys_are_equal_where_their_bytes_are(a: Key, b: Key) -> None:
    assert (a == b) == (key_bytes(a) == key_bytes(b))


@pytest.mark.parametrize("key", [True, None, 1.5, [1], {1}, ("a", True), ("a", ["b"]), (((((1,),),),),), Packed(b"x")])
def test_what_is_no_key_is_refused_by_name(key: object) -> None:
    with pytest.raises(KeyTypeError, match="key"):
        key_bytes(key)  # type: ignore[arg-type]


@pytest.mark.parametrize("key", [1 << 64, -(1 << 63) - 1, ("a", 1 << 70)])
def test_a_number_beyond_64_bits_is_no_key(key: Key) -> None:
    with pytest.raises(KeyTypeError, match="64 bits"):
        key_bytes(key)


@pytest.mark.parametrize("key", ["\ud800", ("a", "\udfff")])
def test_a_lone_surrogate_cannot_be_encoded(key: Key) -> None:
    with pytest.raises(EncodeError):
        key_bytes(key)
