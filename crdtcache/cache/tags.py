"""Tags: one write invalidates any number of entries.

A tag is an ordinary entry under the key "__tag__:" and its name. A value with tags records the version that each of
these entries had before the value was made (`values.tag_envelope`), and a lookup shows it only while all of them still
have that version. To invalidate a tag is to write or delete its entry.

Decision: equal versions, not a comparison of times. A version is never used twice. So if the entry of a tag is lost, a
new one is created and all values of the old one are misses. With "invalidated at" in the entry, its loss would bring
them back. An evicted entry keeps its version, so eviction alone changes nothing.

An invalidation with `keep_stale` writes a number into the entry: the time of the last invalidation without. The values
that were marked since then are misses too, but a cached function may serve them if its source fails.

A regional value has one more tag, its guard: the entry under its plain key. So any write, delete or clear of that key
invalidates the values of all regions, even from a process that knows nothing of regions. No lookup shows a guard.

The functions that take a backend run under the lock of the node.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final, cast

from crdtcache.cache.backend import Backend
from crdtcache.config.units import MAX_MS
from crdtcache.core.clock import Reading, stamp_ms
from crdtcache.core.entry import (
    AS_OF,
    EXPIRES,
    LIVE,
    ORIGIN,
    STAMP,
    STATE,
    VALUE,
    Entry,
    Key,
    Packed,
    Value,
    Version,
    version_of,
)
from crdtcache.core.map.load_order import SourceLag
from crdtcache.core.wire.regional import GUARD
from crdtcache.errors import EncodeError, KeyTypeError
from crdtcache.values.tag_envelope import Marks, is_tagged, unwrap, wrap

__all__ = [
    "PREFIX",
    "VOID",
    "accepts",
    "invalidate",
    "is_guard",
    "is_kept",
    "is_tag",
    "keep_alive",
    "marks_of",
    "renew_guard",
    "tag_keys",
]

PREFIX: Final = "__tag__:"
VOID: Final = (PREFIX, 0, 0)
"""A mark that is never valid, because no tag has an empty name."""
_HIDDEN: Final = unwrap(GUARD)[1]  # the marks of a guard: never valid, and not those of a value that is kept as stale
_HIDDEN_END: Final = GUARD[3:]
_SPARE_MS: Final = 3_600_000  # a tag outlives its values by at least so long, and a load may take so long


def tag_keys(tags: Iterable[str]) -> list[str]:
    """The keys of the entries of `tags`. Raises `KeyTypeError`, the caller's fault, for a tag that is no text."""
    if isinstance(tags, str | bytes):
        raise KeyTypeError(f"tags={tags!r:.100}: a list of tags is needed, such as [{tags!r:.100}]")
    keys = []
    for tag in tags:
        if not issubclass(type(tag), str) or not tag:
            raise KeyTypeError(f"tag {tag!r:.100}: a tag is text and not empty, such as 'team:7'")
        keys.append(PREFIX + str.__str__(tag))
    return list(dict.fromkeys(keys))


def is_tag(key: Key) -> bool:
    """Whether a mark with this key is that of a named tag, and not that of a guard."""
    return isinstance(key, str) and key.startswith(PREFIX)


def is_guard(entry: Entry | None) -> bool:
    """Whether `entry` is known to be nothing but the guard of regional values."""
    return entry is not None and is_tagged(value := entry[VALUE]) and len(value) < 24 and value.endswith(_HIDDEN_END)


def _content(key: Key, kept_since: int | None = None) -> Value:
    """The value of the entry of a tag or guard."""
    return kept_since if is_tag(key) else wrap(kept_since, _HIDDEN)


def accepts(tag: Entry, stamp: int, origin: int, max_drift_ms: int) -> bool:
    """Whether a value that was marked with this version is valid while `tag` is the entry of its tag.

    Two nodes may create a tag before either hears of the other, and one creation replaces the other. The values of both
    stay valid. That is safe because a creation is ordered like a load, `max_drift_ms` before its stamp. If its node had
    known any change since the other version, `as_of` would be above that version. A change that it did not know wins
    over it, unless clocks differ by more than half of `max_drift_ms`.
    """
    if tag[ORIGIN] == origin:
        return tag[STAMP] == stamp
    is_creation = tag[AS_OF] < tag[STAMP]
    return is_creation and tag[AS_OF] < stamp and abs(stamp_ms(tag[STAMP]) - stamp_ms(stamp)) < max_drift_ms // 2


def is_kept(tag: Entry, stamp: int) -> bool:
    """Whether each invalidation of `tag` since it had the version with this `stamp` was one with `keep_stale`."""
    return stamp >= (_kept_since(tag) or stamp + 1)


def _kept_since(tag: Entry) -> int:
    value = tag[VALUE] if tag[STATE] == LIVE else None
    if is_guard(tag):
        with suppress(EncodeError):
            value = unwrap(cast("Packed", value))[0]
    return value if type(value) is int else 0


def marks_of(
    backend: Backend, tags: Mapping[Key, Entry | None], reading: Reading, lag_ms: int, lasting_ms: int | None = 0
) -> Marks | None:
    """The marks of `tags`. A tag without an entry is created. None if the backend refuses that.

    `tags`: each key with the entry that the upstream has sent, or None. `lag_ms`: a creation is ordered so much
    earlier, or `SourceLag` would take it for an invalidation. `lasting_ms`: the probable life of the value, or None for
    ever. A guard is created for longer than that, because a touch would cross to all regions.
    """
    marks = []
    for key, fetched in tags.items():
        entry = backend.entry(key, reading) or fetched
        if entry is not None:
            version: Version | None = version_of(entry)
        else:
            as_of = SourceLag(lag_ms, reading.wall_ms).as_of(backend, key, backend.began(key, reading))
            needed = reading.wall_ms if is_tag(key) else 0 if lasting_ms is None else reading.wall_ms + lasting_ms
            version = backend.put_loaded(key, _content(key), _beyond(needed, reading), as_of, reading)
        if version is None:
            return None
        marks.append((key, *version))
    return tuple(marks)


def keep_alive(backend: Backend, marks: Marks, expires_at: int, reading: Reading) -> None:
    """Let the tags live until `expires_at` (0: for ever), and longer, so that few writes have to renew them."""
    for key, _, _ in marks:
        entry = backend.entry(key, reading)
        ends_early = entry is not None and entry[EXPIRES] and not 0 < expires_at <= entry[EXPIRES]
        if ends_early and (is_tag(key) or is_guard(entry)):  # an ordinary value under a plain key keeps its own expiry
            backend.touch(key, _beyond(expires_at, reading), reading)


def _beyond(expires_at: int, reading: Reading) -> int:
    return min(expires_at + max(expires_at - reading.wall_ms, _SPARE_MS), MAX_MS) if expires_at else 0


def renew_guard(backend: Backend, key: Key, expires_at: int, reading: Reading) -> None:
    """Invalidate the regional values of `key` for a `set`. It is a plain write, so one of two concurrent sets loses."""
    backend.put(key, _content(key), _beyond(expires_at, reading), reading)


def invalidate(backend: Backend, keys: list[Key], reading: Reading, *, keep_stale: bool = False) -> None:
    """Give the tags new versions. One that is not in use is deleted, which leaves no entry behind."""
    for key in keys:
        entry = backend.entry(key, reading)
        if entry is None:
            backend.delete(key, reading)
        else:
            kept_since = (_kept_since(entry) or entry[AS_OF]) if keep_stale else None
            backend.put(key, _content(key, kept_since), entry[EXPIRES], reading)
