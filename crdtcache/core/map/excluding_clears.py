"""Makes a clear of everything except some namespaces also end the older entries that arrive after it.

The rule is that of the "clear that excludes namespaces" (D8).

Its caller removes the keys that it knows (`contrib._django.clear_outside`). It also clears a namespace without keys,
whose name lists the excluded ones. A replica with that tombstone lets each late entry expire, by a touch that every
release applies.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from crdtcache.core.clock import stamp_ms
from crdtcache.core.entry import AS_OF, GHOST, LIVE, STAMP, STATE, Entry, Key, is_pinned
from crdtcache.core.map.internal_keys import text_of

EXCLUDING: Final = "__all_but__:"
"""The beginning of the name of such a clear."""


def excluding_name(excluded: Iterable[str]) -> str:
    """The namespace to clear, for excluded names without a colon.

    >>> excluding_name(["sessions", "carts"])
    '__all_but__:carts:sessions'
    """
    return EXCLUDING + ":".join(sorted(excluded))


def is_late(key: Key, entry: Entry, name: str, cleared_at: int, load_ms: int) -> bool:
    """Whether the clear of `name` at the stamp `cleared_at` would have removed `entry`, had it been there."""
    if entry[STATE] not in (LIVE, GHOST) or _begun_at(entry, load_ms) > cleared_at:
        return False
    if isinstance(key, tuple) and key and isinstance(key[0], bytes):
        return False  # an internal key; a regional value ends with its guard
    namespace, colon, _ = text_of(key).partition(":")
    return not (colon and namespace in name.split(":"))


def _begun_at(entry: Entry, load_ms: int) -> int:
    """When the load or write of `entry` began. The `as_of` of an `add` does not tell, because it is backdated."""
    is_added = is_pinned(entry) or stamp_ms(entry[STAMP]) - stamp_ms(entry[AS_OF]) >= load_ms
    return entry[STAMP] if is_added else entry[AS_OF]
