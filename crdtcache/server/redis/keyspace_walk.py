"""The keys of one database as a whole: how many there are, and their names. The caller holds the lock of the node."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from crdtcache.core.entry import Key
from crdtcache.process.fork_hooks import rng
from crdtcache.server.redis.conversion import NAMESPACES, database_of, locate
from crdtcache.server.redis.keyspace import Keyspace
from crdtcache.server.redis.protocol import CommandError

_PREFIXES: Final = {database: f"{name}:" for database, name in NAMESPACES.items()}


def sizes(space: Keyspace) -> Counter[int]:
    """The number of keys in each database, with those that only Python can read.

    Database 0 has all values that are in no other one. So only the keys of the others are looked at.
    """
    found = Counter(filter(None, map(database_of, space.cluster.keys_in(tuple(_PREFIXES.values())))))
    return found + Counter({0: space.cluster.count() - found.total()})


def names(space: Keyspace, each: Callable[[list[Key]], Iterable[Key]]) -> Iterator[bytes]:
    """The key names in the selected database. `each` wraps the iteration, so a script's time limit can abort it."""
    space.refuse_partial_list()
    return _each_name(space, each(_candidates(space)))


def any_name(space: Keyspace) -> bytes | None:
    """A random name in the selected database, or None."""
    keys = _candidates(space)
    # Try ten random keys before listing all, since a key may have expired, have no Redis name, or be in another
    # database.
    found = _names(space, rng.sample(keys, min(len(keys), 10)))
    found = [name for name in found if name in space] or _names(space, keys)
    return rng.choice(found) if found else None


def scan(space: Keyspace, cursor: int, count: int) -> tuple[int, list[bytes]]:
    """About `count` names of the selected database from `cursor` on, and the next cursor. 0 begins and ends."""
    space.refuse_partial_list()
    cursor, keys = space.cluster.scan(cursor, count, _PREFIXES.get(space.database, ""))
    return cursor, [name for name in _names(space, keys) if space.remote.exists or name in space]


def _candidates(space: Keyspace) -> list[Key]:
    return space.cluster.keys_in((_PREFIXES[space.database],)) if space.database else space.cluster.keys()


def _names(space: Keyspace, keys: list[Key]) -> list[bytes]:
    return list(_each_name(space, keys))


def _each_name(space: Keyspace, keys: Iterable[Key]) -> Iterator[bytes]:
    places = ((key, *locate(key)) for key in keys)
    return (
        name
        for key, database, name in places
        if database == space.database and name is not None and not space.has_expired(key)
    )


def apart_from_others(space: Keyspace) -> list[Key] | None:
    """The keys of database 0, evicted ones included; None if no other database has a key that this node knows of."""
    known = space.cluster.known_keys()
    if known is None:
        raise CommandError("ERR the replica that this node follows does not answer, so nothing was deleted")
    space.refuse_partial_list()
    own = [key for key in known if not database_of(key)]
    return own if len(own) < len(known) else None
