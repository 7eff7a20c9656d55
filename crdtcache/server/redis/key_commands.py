"""Commands for keys, whatever their values are: expiry, deletion, search."""

import re
from collections.abc import Callable
from functools import partial
from itertools import zip_longest
from typing import Final

import trio

from crdtcache.core.entry import Key
from crdtcache.process.steps import await_
from crdtcache.server.redis import keyspace_walk
from crdtcache.server.redis.client import Client
from crdtcache.server.redis.commands import ALL_KEYS, ONE_KEY, command, container, integer, matcher
from crdtcache.server.redis.conversion import DATABASES, text_of
from crdtcache.server.redis.protocol import (
    DISABLED,
    OK,
    ONE,
    SYNTAX,
    ZERO,
    CommandError,
    array,
    bulk,
    bulks,
    number,
    simple,
    whole_number,
)

_NO_KEY: Final = "ERR no such key"
_MOST: Final = (1 << 63) - 1
_CURSOR: Final = re.compile(rb"[+-]?[0-9]{1,99}|")
_STEP: Final = 100  # keys that FLUSHDB deletes in one turn of the lock, which takes about 2 ms
_TWO_KEYS = (1, 2, 1)


@command("unlink", -2, "write fast", ALL_KEYS, since="4.0.0")
@command("del", -2, "write", ALL_KEYS)
def delete(client: Client, args: list[bytes]) -> bytes:
    """Deletes keys on every node, and returns how many were here."""
    return number(sum([client.keyspace.delete(name) for name in args[1:]]))


@command("exists", -2, "readonly fast", ALL_KEYS)
def exists(client: Client, args: list[bytes]) -> bytes:
    """Returns how many of the keys are here."""
    return number(sum([name in client.keyspace for name in client.server.lua.in_time(args[1:])]))


@command("touch", -2, "readonly fast", ALL_KEYS, since="3.2.1")
def touch(client: Client, args: list[bytes]) -> bytes:
    """Counts as a use of the keys, and returns how many are here."""
    return number(sum([client.keyspace.find(name) is not None for name in client.server.lua.in_time(args[1:])]))


@command("type", 2, "readonly fast", ONE_KEY)
def type_(client: Client, args: list[bytes]) -> bytes:
    """Returns "string" for a value that GET returns, "python" for any other, and "none" for a missing key."""
    return simple(_type_of(client, args[1]))


def _type_of(client: Client, name: bytes) -> str:
    found = client.keyspace.find(name, use=False)
    if found is None:
        return "none"
    try:
        text_of(found[0])
    except CommandError:
        return "python"
    return "string"


@command("rename", 3, "write", _TWO_KEYS)
def rename(client: Client, args: list[bytes]) -> bytes:
    """Gives a value another key."""
    _, source, target = args
    if source not in client.keyspace:
        raise CommandError(_NO_KEY)
    if source != target:
        client.keyspace.copy(source, target, client.database)
        client.keyspace.delete(source)
    return OK


@command("renamenx", 3, "write fast", _TWO_KEYS)
def renamenx(client: Client, args: list[bytes]) -> bytes:
    """Gives a value another key if that key is missing on this node."""
    if args[1] not in client.keyspace:
        raise CommandError(_NO_KEY)
    if args[2] in client.keyspace:
        return ZERO
    rename(client, args)
    return ONE


@command("copy", -3, "write denyoom", _TWO_KEYS, since="6.2.0")
def copy(client: Client, args: list[bytes]) -> bytes:
    """Copies a value to another key."""
    _, source, target, *options = args
    replace, at, database = False, 0, client.database
    while at < len(options):
        option = options[at].lower()
        if option == b"replace":
            replace = True
        elif option == b"db" and at + 1 < len(options):
            at += 1
            database = _database(options[at])
        else:
            raise CommandError(SYNTAX)
        at += 1
    return ONE if _copied(client, source, target, database, replace=replace) else ZERO


@command("move", 3, "write fast", ONE_KEY)
def move(client: Client, args: list[bytes]) -> bytes:
    """Moves a key to another database if it is missing there."""
    if not _copied(client, args[1], args[1], _database(args[2]), replace=False):
        return ZERO
    client.keyspace.delete(args[1])
    return ONE


def _database(text: bytes) -> int:
    database = integer(text)
    if database not in range(DATABASES):
        raise CommandError("ERR DB index is out of range")
    return database


def _copied(client: Client, source: bytes, target: bytes, database: int, *, replace: bool) -> bool:
    keyspace = client.keyspace
    if source == target and database == client.database:
        raise CommandError("ERR source and destination objects are the same")
    with keyspace.visit(database):
        taken = target in keyspace
    if source not in keyspace or (taken and not replace):
        return False
    keyspace.copy(source, target, database)
    return True


# ---- expiry ---------------------------------------------------------------------------------------------------------


def _expire(factor: int, *, absolute: bool) -> Callable[[Client, list[bytes]], bytes]:
    def run(client: Client, args: list[bytes]) -> bytes:
        """Sets when a key expires, on conditions."""
        options = _conditions(args[3:])
        moment = integer(args[2]) * factor + (0 if absolute else client.keyspace.now_ms)
        if abs(integer(args[2]) * factor) > _MOST or moment > _MOST:
            raise CommandError(f"ERR invalid expire time in '{args[0].decode().lower()}' command")
        current = client.keyspace.expires(args[1])
        if current is None or not _allowed(options, current, moment):
            return ZERO
        client.keyspace.touch(args[1], max(1, moment))
        return ONE

    return run


def _conditions(args: list[bytes]) -> list[bytes]:
    options = [arg.lower() for arg in args]
    for option, arg in zip(options, args, strict=True):
        if option not in (b"nx", b"xx", b"gt", b"lt"):
            raise CommandError(f"ERR Unsupported option {arg.decode('utf-8', 'surrogateescape')}")
    if b"nx" in options and len({*options}) > 1:
        raise CommandError("ERR NX and XX, GT or LT options at the same time are not compatible")
    if b"gt" in options and b"lt" in options:
        raise CommandError("ERR GT and LT options at the same time are not compatible")
    return options


def _allowed(options: list[bytes], current: int, moment: int) -> bool:
    """Whether the options NX, XX, GT and LT of EXPIRE allow the new expiry. A `current` of 0 means never."""
    return not (
        (b"nx" in options and current)
        or (b"xx" in options and not current)
        or (b"gt" in options and (not current or moment <= current))
        or (b"lt" in options and current and moment >= current)
    )


command("expire", -3, "write fast", ONE_KEY)(_expire(1_000, absolute=False))
command("pexpire", -3, "write fast", ONE_KEY, since="2.6.0")(_expire(1, absolute=False))
command("expireat", -3, "write fast", ONE_KEY, since="1.2.0")(_expire(1_000, absolute=True))
command("pexpireat", -3, "write fast", ONE_KEY, since="2.6.0")(_expire(1, absolute=True))


def _remaining(factor: int, *, absolute: bool) -> Callable[[Client, list[bytes]], bytes]:
    def run(client: Client, args: list[bytes]) -> bytes:
        """Returns when a key expires: -1 for never, -2 for a missing key."""
        expires = client.keyspace.expires(args[1])
        if not expires:
            return number(-2 if expires is None else -1)
        left = expires if absolute else max(0, expires - client.keyspace.now_ms)
        return number((left + factor // 2) // factor)

    return run


command("ttl", 2, "readonly fast", ONE_KEY)(_remaining(1_000, absolute=False))
command("pttl", 2, "readonly fast", ONE_KEY, since="2.6.0")(_remaining(1, absolute=False))
command("expiretime", 2, "readonly fast", ONE_KEY, since="7.0.0")(_remaining(1_000, absolute=True))
command("pexpiretime", 2, "readonly fast", ONE_KEY, since="7.0.0")(_remaining(1, absolute=True))


@command("persist", 2, "write fast", ONE_KEY, since="2.2.0")
def persist(client: Client, args: list[bytes]) -> bytes:
    """Lets a key never expire."""
    if not client.keyspace.expires(args[1]):
        return ZERO
    client.keyspace.touch(args[1], 0)
    return ONE


# ---- all keys -------------------------------------------------------------------------------------------------------


@command("keys", 2, "readonly")
def keys(client: Client, args: list[bytes]) -> bytes:
    """Returns all keys that match a pattern. SCAN does it in steps."""
    matches = matcher(args[1])
    client.pauses = True  # it has looked at every key, so others get their turn now
    return bulks([name for name in keyspace_walk.names(client.keyspace, client.server.lua.in_time) if matches(name)])


@command("scan", -2, "readonly", since="2.8.0")
def scan(client: Client, args: list[bytes]) -> bytes:
    """Returns some of the keys, and the cursor for the next call."""
    options = args[2:]
    if not _CURSOR.fullmatch(args[1]) or (cursor := int(args[1] or b"0")) >= 1 << 64:
        raise CommandError("ERR invalid cursor")
    count, kind = 10, b""
    matches = matcher(b"*")
    for option, given in zip_longest(options[::2], options[1::2]):
        match option.lower() if given is not None else b"":
            case b"count":
                count = integer(given)
                if count < 1:
                    raise CommandError(SYNTAX)
            case b"match":
                matches = matcher(given)
            case b"type":
                kind = given.lower()
            case _:
                raise CommandError(SYNTAX)
    client.pauses = True  # let other clients run after this slow command
    following, names = keyspace_walk.scan(client.keyspace, cursor % (1 << 64), count)
    matching = filter(matches, client.server.lua.in_time(names))
    found = [name for name in matching if not kind or _type_of(client, name).encode() == kind]
    return array([bulk(b"%d" % following), bulks(found)])


@command("randomkey", 1, "readonly")
def randomkey(client: Client, _args: list[bytes]) -> bytes:
    """Returns a random key."""
    name = keyspace_walk.any_name(client.keyspace)
    return client.null if name is None else bulk(name)


@command("dbsize", 1, "readonly fast")
def dbsize(client: Client, _args: list[bytes]) -> bytes:
    """Returns the number of keys, with those that only Python can read."""
    client.pauses = True  # let other clients run after this slow command
    return number(keyspace_walk.sizes(client.keyspace)[client.database])


@command("flushall", -1, "write")
def flushall(client: Client, args: list[bytes]) -> bytes:
    """Deletes all databases on every node."""
    check_flush_mode(args[1:])
    client.keyspace.clear()
    client.server.cleared()
    return OK


@command("flushdb", -1, "write")
def flushdb(client: Client, args: list[bytes]) -> bytes:
    """Deletes the selected database on every node."""
    check_flush_mode(args[1:])
    if client.database:
        client.keyspace.clear_database()
    elif (keys := keyspace_walk.apart_from_others(client.keyspace)) is None:
        client.keyspace.clear()
    elif client.atomic or len(keys) <= _STEP:
        # Database 0 is no namespace, so a clear would empty the other databases too. Delete its keys one by one.
        client.keyspace.delete_keys(keys)
    else:
        return client.wait(partial(_delete_in_steps, client, keys))
    client.server.cleared()
    return OK


async def _delete_in_steps(client: Client, keys: list[Key]) -> bytes:
    for start in range(0, len(keys), _STEP):
        await trio.lowlevel.checkpoint()
        if not client.server.under_lock(partial(client.keyspace.delete_keys, keys[start : start + _STEP])):
            return DISABLED
        await await_(client.keyspace.window.room())
    client.server.cleared()
    return OK


def check_flush_mode(options: list[bytes]) -> None:
    """Raises `CommandError` for other options than ASYNC or SYNC, which both have no effect."""
    if len(options) > 1 or (options and options[0].lower() not in (b"async", b"sync")):
        raise CommandError(SYNTAX)


# ---- one key --------------------------------------------------------------------------------------------------------


container("object", since="2.2.3")


@command("object|encoding", 3, "readonly", (2, 2, 1), since="2.2.3")
def object_encoding(client: Client, args: list[bytes]) -> bytes:
    """Returns how Redis would store a value: "int", "embstr" or "raw"."""
    found = client.keyspace.find(args[2], use=False)
    if found is None or found[0] is None:
        return client.null
    text = text_of(found[0])
    if whole_number(text) is not None:
        return bulk(b"int")
    return bulk(b"embstr" if len(text) <= 44 else b"raw")


@command("object|refcount", 3, "readonly", (2, 2, 1), since="2.2.3")
def object_refcount(client: Client, args: list[bytes]) -> bytes:
    """Returns 1."""
    return client.null if args[2] not in client.keyspace else ONE


@command("object|idletime", 3, "readonly", (2, 2, 1), since="2.2.3")
def object_idletime(client: Client, args: list[bytes]) -> bytes:
    """Returns the seconds since the last write of a key."""
    return client.null if args[2] not in client.keyspace else number(client.keyspace.idle_s(args[2]))


@command("object|freq", 3, "readonly", (2, 2, 1), since="4.0.0")
def object_freq(client: Client, args: list[bytes]) -> bytes:
    """Returns an error for an existing key, because this cache does not count how often a key is used."""
    if args[2] not in client.keyspace:
        return client.null
    raise CommandError(
        "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when switching "
        "between policies at runtime LRU and LFU data will take some time to adjust."
    )


container("memory", since="4.0.0")


@command("memory|usage", -3, "readonly", (2, 2, 1), since="4.0.0")
def memory_usage(client: Client, args: list[bytes]) -> bytes:
    """Returns the memory that a key and its value take."""
    if len(args) > 3 and (len(args) != 5 or args[3].lower() != b"samples"):
        raise CommandError(SYNTAX)
    return client.null if args[2] not in client.keyspace else number(client.keyspace.memory(args[2]))
