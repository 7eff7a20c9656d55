"""Random commands for a Redis server, most of them valid, and what of the replies can be compared."""

from typing import Any

import hiredis
from hypothesis import strategies as st

NAMES = [b"a", b"b", b"c", b"\xff\x00", "ключ".encode()]
VALUES = [*b",0,1,-5,10,007, 1,+1,3.5,1e3,abc,\xff\xfe".split(b","), b"x" * 50]
WHOLE = [*b",0,1,-1,3,100,x,1.5".split(b","), b"%d" % (2**63 - 1), b"%d" % -(2**63), b"9" * 20]
SPANS = b"100,1000,5000,0,-1,x,9223372036854775807,9223372036854775".split(b",")
# No key expires while the commands run, and no span is as long as one in seconds.
SPANS_MS = [b"200000", b"2000000", b"7000000", *SPANS[3:]]
MOMENTS = b"4102444800,4102444800000,1,0,-1,x".split(b",")
FLOATS = b",1.5,-0.1,3,1e2,x, 1,inf,nan,0.1,1000.25,5.0e3,.5,1.".split(b",")

name, value, whole, span, moment, decimal = map(st.sampled_from, (NAMES, VALUES, WHOLE, SPANS, MOMENTS, FLOATS))
span_ms = st.sampled_from(SPANS_MS)


def case(text: bytes) -> st.SearchStrategy[bytes]:
    return st.sampled_from([text, text.lower()])


def options(*words: bytes) -> st.SearchStrategy[list[bytes]]:
    """Up to three options; those that take a time mostly get one."""
    timed = {b"EX": span, b"PX": span_ms, b"EXAT": moment, b"PXAT": moment}
    each = [st.tuples(case(word), timed[word]) if word in timed else st.tuples(case(word)) for word in words]
    some = st.lists(st.one_of(*each, st.tuples(st.sampled_from([b"foo", b"EX", b""]))), max_size=3)
    return st.one_of(st.just([]), some.map(lambda found: [part for option in found for part in option]))


def build(word: bytes, *parts: st.SearchStrategy[bytes], end: Any = None) -> st.SearchStrategy[list[bytes]]:
    whole_command = st.tuples(st.tuples(case(word), *parts), end if end is not None else st.just([]))
    return whole_command.map(lambda found: [*found[0], *found[1]])


def several(each: st.SearchStrategy[Any]) -> st.SearchStrategy[list[Any]]:
    return st.lists(each, max_size=4)


pairs = several(st.tuples(name, value)).map(lambda found: [part for pair in found for part in pair])
expiring = options(b"NX", b"XX", b"GT", b"LT")
commands = st.one_of(
    build(b"GET", name),
    build(b"SET", name, value),
    build(b"SET", name, value, end=options(b"NX", b"XX", b"GET", b"KEEPTTL", b"EX", b"PX", b"EXAT", b"PXAT")),
    build(b"SETNX", name, value),
    build(b"SETEX", name, span, value),
    build(b"PSETEX", name, span_ms, value),
    build(b"GETSET", name, value),
    build(b"GETDEL", name),
    build(b"GETEX", name, end=options(b"PERSIST", b"EX", b"PX", b"EXAT", b"PXAT")),
    build(b"MGET", end=several(name)),
    build(b"MSET", end=pairs),
    build(b"MSETNX", end=pairs),
    build(b"STRLEN", name),
    build(b"APPEND", name, value),
    build(b"SETRANGE", name, st.sampled_from([b"0", b"3", b"-1", b"x"]), value),
    build(b"GETRANGE", name, whole, whole),
    build(b"SUBSTR", name, whole, whole),
    build(b"INCR", name),
    build(b"DECR", name),
    build(b"INCRBY", name, whole),
    build(b"DECRBY", name, whole),
    build(b"INCRBYFLOAT", name, decimal),
    build(b"DEL", end=several(name)),
    build(b"UNLINK", end=several(name)),
    build(b"EXISTS", end=several(name)),
    build(b"TOUCH", end=several(name)),
    build(b"TYPE", name),
    build(b"RENAME", name, name),
    build(b"RENAMENX", name, name),
    build(b"COPY", name, name, end=options(b"REPLACE", b"DB")),
    build(b"EXPIRE", name, span, end=expiring),
    build(b"PEXPIRE", name, span_ms, end=expiring),
    build(b"EXPIREAT", name, moment, end=expiring),
    build(b"PEXPIREAT", name, moment, end=expiring),
    build(b"TTL", name),
    build(b"PTTL", name),
    build(b"EXPIRETIME", name),
    build(b"PEXPIRETIME", name),
    build(b"PERSIST", name),
    build(b"KEYS", st.sampled_from([b"*", b"a", b"[ab]", b"[^a]*", b"?", b"\\a", b"x*", b"[a-b", b"*\x00"])),
    build(b"SCAN", st.sampled_from([b"0", b"x"]), end=options(b"MATCH", b"COUNT", b"TYPE")),
    build(b"DBSIZE"),
    build(b"OBJECT", case(b"FREQ"), name),
    build(b"MULTI"),
    build(b"EXEC"),
    build(b"DISCARD"),
    build(b"WATCH", end=several(name)),
    build(b"UNWATCH"),
    build(b"PING", end=several(value)),
    build(b"ECHO", value),
    build(b"SELECT", st.sampled_from([b"0", b"1", b"15", b"x"])),
    build(b"MOVE", name, st.sampled_from([b"0", b"1", b"16"])),
    build(b"COPY", name, name, case(b"DB"), st.sampled_from([b"0", b"1", b"16"])),
    build(b"FLUSHDB", end=options(b"ASYNC", b"SYNC")),
    build(b"NOSUCH", end=several(value)),
    build(b"HELLO", end=st.sampled_from([[], [b"2"], [b"3"], [b"4"], [b"x"], [b"2", b"SETNAME", b"a b"], [b"2", b""]])),
    build(b"CLIENT", end=st.sampled_from([[], [b"GETNAME"], [b"SETNAME", b"n"], [b"SETNAME", b"a b"], [b"ID", b"x"]])),
)
"""Any command, also with wrong options."""

_TIMES = (b"TTL", b"PTTL", b"EXPIRETIME", b"PEXPIRETIME")
_ANY_ORDER = (b"KEYS", b"SCAN")


class _About:
    """A time that is shown rounded to `digits`. Two servers ask their clocks at different moments."""

    __hash__ = None

    def __init__(self, time: int, digits: int) -> None:
        self.time, self.digits = time, digits

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _About) and abs(self.time - other.time) < 10**-self.digits

    def __repr__(self) -> str:
        return repr(round(self.time, self.digits))


def comparable(command: list[bytes], reply: Any) -> Any:
    """A reply without what may differ between two servers: the order of keys, and a moment of time."""
    if isinstance(reply, hiredis.ReplyError):
        return f"error: {reply}"
    word = command[0].upper() if command else b""
    if word == b"HELLO":
        return "described"
    if word in _ANY_ORDER and isinstance(reply, list):
        return sorted(map(str, reply[-1] if word == b"SCAN" else reply))
    if word in _TIMES and isinstance(reply, int) and reply > 0:
        reply = min(reply, 1 << 53)  # the last moment that this cache knows
        return _About(reply, -4 if word in (b"PTTL", b"PEXPIRETIME") else -1)
    if isinstance(reply, list):
        return [comparable([], part) for part in reply]
    return reply
