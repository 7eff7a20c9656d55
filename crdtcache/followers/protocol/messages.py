"""The frames between a follower and its upstream, in msgpack.

    up      [sent ms, frames acknowledged, answer at once, requests]
    down    [number, echoed ms, wall ms, clock, writes applied, writes safe, ready, acknowledge at once, notices,
             authoritative]

A request or a notice is an array that begins with its code. Both sides skip codes that they do not know, so a later
release can add some. Entries travel whole, also large ones.

Decision: not the frames of `core.wire.frames`. Their columns pay off for many entries, and a lookup waits for one.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple

import msgpack

from crdtcache.core.entry import COUNT, DEAD, EXPIRES, GHOST, LIVE, STATE, VALUE, Entry, Key, Packed, is_key, key_bytes
from crdtcache.core.entry import pack as pack_plain
from crdtcache.core.map.internal_keys import REGISTER_BYTES
from crdtcache.core.wire.array_heads import check_heads
from crdtcache.core.wire.regional import exported
from crdtcache.tuning import LONGEST_KEY

# The codes of a follower's requests, each with its fields. The first three are writes, which `applied` and `safe`
# count.
WRITE: Final = 0  # origin, the origin's stamp before, stamp, key, entry; a clear has neither key nor entry
ADD: Final = 1  # stamp, key, delta, expiry of a new counter
TOUCH: Final = 2  # key, stamp and origin of the version, expiry, stamp of the touch (not from release 0.3.0)
ATTACH: Final = 3  # `Identity`, its home (H1), the number of its queued writes
GET: Final = 4  # number of the call, key; the follower caches the key from now on
DROP: Final = 5  # keys that it no longer caches
USED: Final = 6  # keys that it has read lately
CALL: Final = 7  # number, name, ms to wait at most, arguments
LISTEN: Final = 8  # whether it wants all changes as events
LEAVE: Final = 9  # it writes no more, and returns its origin
SUCCEED: Final = 10  # answers RETIRE: the follower becomes a replica if it finds no other, and then bootstraps

# The codes of an upstream's notices, each with its fields or its meaning.
WELCOME: Final = 0  # an origin, its last stamp, the largest value in bytes, its home (H1)
ENTRY: Final = 1  # key, entry
FOUND: Final = 2  # number of the GET, entry
REPLY: Final = 3  # number of the CALL, result, error
FLUSH: Final = 4  # a namespace, or nil for all keys
PEERS: Final = 5  # the upstream itself, the other members, and the followers of its host
CHANGE: Final = 6  # the fields of `core.events.Change`
MEMBER: Final = 7  # "up", "down" or "gone", origin, name, region, reason
RETIRE: Final = 8  # the upstream is about to leave, and serves on meanwhile
DISMISS: Final = 9  # it reads to the end of the stream, and sends nothing more
HOST: Final = 10  # from a replica process: a map with its status and this worker's duties, and its log records
UNDO: Final = 11  # number of a CALL, and the name and arguments of the call that reverts it

FRAME_BYTES: Final = 262_144  # a frame ends with the first entry that takes it beyond this size

_PACKED, _LONG_INT = 1, 2
_SCALARS: Final = (str, bytes, int, float, bool, Packed, type(None))


class Broken(Exception):
    """Raised when the stream cannot go on, because the other side broke the protocol or a clock is wrong.

    Earlier messages were applied. The caller closes the connection, and the follower attaches again.
    """


class Identity(NamedTuple):
    """A follower as it introduces itself. `number` is random, and the same for the life of the process."""

    number: int
    name: str
    region: str
    zone: str
    generation: int


def portable(entry: Entry | None, key: Key | None, home: str) -> Sequence[object] | None:
    """`entry` as `pack` takes it, for a receiver with this `home` (H1). msgpack would send `Packed` as plain bytes."""
    if entry is not None and key.__class__ is tuple:
        entry = exported(key, entry, home)
    if entry is None or entry[VALUE].__class__ is not Packed:
        return entry
    return (*entry[:VALUE], portable_value(entry[VALUE]))


def portable_value(value: object) -> object:
    """A stored value as `pack` takes it."""
    return msgpack.ExtType(_PACKED, value) if value.__class__ is Packed else value


def pack(fields: Sequence[object]) -> bytes:
    """One frame."""
    try:
        return pack_plain(fields)
    except OverflowError:
        data: bytes = msgpack.packb(fields, default=_long_int)
        return data


def _long_int(number: object) -> object:
    """Encode an integer of more than 64 bits, which the sum of a counter can be."""
    if not isinstance(number, int):
        raise TypeError(f"{type(number).__name__} cannot be sent")
    return msgpack.ExtType(_LONG_INT, b"%d" % number)


def unpack(frame: bytes) -> Any:
    """The fields of a frame, with tuples for arrays. Raises ValueError."""
    check_heads(frame)
    return msgpack.unpackb(frame, use_list=False, ext_hook=_extension)


def unpack_all(stream: Any) -> Iterator[Any]:
    """The frames that follow each other in a binary file, each as `unpack` returns it."""
    yield from msgpack.Unpacker(stream, use_list=False, ext_hook=_extension, max_buffer_size=0)


def _extension(code: int, data: bytes) -> object:
    if code not in (_PACKED, _LONG_INT):
        raise ValueError(f"extension {code}")
    return Packed(data) if code == _PACKED else int(data)


# ---- checks: a replica passes on what it has stored, so it stores nothing that its peers would refuse ---------------


def checked_key(key: Any) -> Key:
    """`key`, if it is one. Raises `Broken`."""
    short = key.__class__ is str and 4 * len(key) < LONGEST_KEY
    if not short and not (is_key(key) and len(key_bytes(key)) <= LONGEST_KEY + REGISTER_BYTES):
        raise Broken("a key is malformed")
    return key  # type: ignore[no-any-return]


def check_numbers(*numbers: object, bits: int = 63) -> None:
    """Raise `Broken` unless all are whole, not negative, and have at most `bits`."""
    for number in numbers:
        if type(number) is not int or number >> bits:
            raise Broken("a number is malformed")


def checked_value(value: Any) -> Any:
    """`value`, if a live entry can have it. Raises `Broken`."""
    if value.__class__ not in _SCALARS or (value.__class__ is int and not -(1 << 63) <= value < 1 << 64):
        raise Broken("a value is malformed")
    return value


def checked_entry(entry: Any) -> Entry:
    """`entry`, if a follower can have written it. Raises `Broken`."""
    stamp, origin, touch, toucher, expires, as_of, state, value = entry
    check_numbers(stamp, touch, as_of, state)
    check_numbers(origin, toucher, bits=64)
    check_numbers(expires, bits=54)
    if not (origin and toucher and 0 < as_of <= stamp):
        raise Broken("an entry is malformed")
    if state in (DEAD, GHOST) and value.__class__ is tuple and len(value) == 2:
        check_numbers(*value, bits=64)
    elif state == LIVE or (state in (GHOST, COUNT) and value.__class__ is int):
        checked_value(value)
    elif state not in (DEAD, GHOST) or value is not None:
        raise Broken("an entry is malformed")
    return entry  # type: ignore[no-any-return]


def is_visible(entry: Entry | None, wall_ms: int) -> bool:
    """Whether `entry` is a value, or stands for an evicted one, and has not expired."""
    return entry is not None and entry[STATE] in (LIVE, GHOST) and not 0 < entry[EXPIRES] <= wall_ms
