"""Tells whether a key that a cached function has read has changed since, which invalidates the function's result.

Such a key is called a part of the result. If its value only expires, is evicted, or is computed again and turns out
equal, that is no change. The result records each part as the key and two numbers, in the same form as a tag (`tags`):

    the function found            the result records      which is valid while
    no value                      key, 0, 1               the key has no value
    another function's result     key, `as_of`, digest    the key has that result, or an equal one computed later
    any other value               key, stamp, origin      the key has that version (timestamp and writer id)

`as_of` is the time at which the inner function began. The digest combines two hashes. One is of the value, to recognize
an equal one. The other is of the write's timestamp, because a later `add` may get the same `as_of` as an expired
result. Two inner results count as equal only if they also depend on the same tags and keys. The outer result has copied
those dependencies from the first, and would not notice changes of any new ones.

If a part's entry is gone, as after its expiry, the part stays valid as long as the replica knows that the key has not
changed since. But for keys without an entry, a replica keeps only an upper bound on the time of their latest change
(`core.map.load_order`). So a busy or new replica may be unable to rule out a delete, and then invalidates the result.

Decision: an inner result that was computed again must be equal to the old one. Its entry does not show whether the old
one had expired or was deleted, and after a delete the data may differ. A call of `invalidate` is noticed in any case,
because it changes a hidden tag of the inner call, which the outer result has too.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from crdtcache.cache.special_tag_versions import hash_of_names
from crdtcache.core.entry import AS_OF, LIVE, ORIGIN, STAMP, STATE, VALUE, Entry, Key, is_tagged, value_hash
from crdtcache.core.map.internal_keys import is_tag
from crdtcache.core.order import Write, just_after, kind_of_write, stamp_hash, without_kind
from crdtcache.errors import EncodeError
from crdtcache.values.tag_envelope import TagVersion, TagVersions, unwrap

_ABSENT: Final = 1  # a guard hides its value behind a tag version with 0
_EIGHT_BYTES: Final = 1 << 63  # the C code reads only numbers of this size


def part_version(key: Key, entry: Entry | None) -> TagVersion:
    """The record by which a cached result notices a later change of `key`, which its function has looked up.

    `entry` has the value that the function found, or is None after a miss.
    """
    if entry is None:
        return key, 0, _ABSENT
    if _is_loaded(entry):
        return key, entry[AS_OF], _hash_of(entry) << 32 | stamp_hash(entry[STAMP])
    return key, entry[STAMP], entry[ORIGIN]


def is_unchanged(part: TagVersion, entry: Entry | None, latest: Callable[[Key], int]) -> bool:
    """Whether a key that a cached function has read still counts as unchanged, although the version that it read is
    gone. If so, the function's result stays valid.

    That is the case if the key's value has only expired, or was computed again and is equal. `part` is the key and
    version that the result has recorded, and `entry` is what a lookup of the key finds now. `latest` gives the time of
    a key's latest known change, with the low bits that flag its kind.
    """
    key, time, digest = part
    if is_tag(key):
        return False
    if not time:
        return entry is None and digest == _ABSENT
    if entry is None:
        # A write that is dated directly after the recorded one, as a save may be, has only greater low bits.
        return 0 < without_kind(time) <= latest(key) <= time
    if time != just_after(time):  # it is a stamp, so the part was not loaded
        return False
    of_value, of_stamp = divmod(digest, 1 << 32)
    is_same_load = entry[AS_OF] == time and stamp_hash(entry[STAMP]) == of_stamp
    return is_same_load or (_is_loaded(entry) and _hash_of(entry) == of_value)


def _is_loaded(entry: Entry) -> bool:
    return entry[STATE] == LIVE and entry[AS_OF] == just_after(entry[AS_OF]) and kind_of_write(entry) is Write.LOAD


def _hash_of(entry: Entry) -> int:
    """A 32-bit hash of the value in `entry`, by which a reload with an equal value is recognized as no change.

    It covers the names of the tags and keys that the value depends on, but not their versions, which may change.
    """
    value = entry[VALUE]
    tag_versions: TagVersions = ()
    if is_tagged(value):
        with suppress(EncodeError):  # the lookup of this value reports the damage
            value, tag_versions = unwrap(value)
    digest, _ = value_hash(value)
    return ((digest ^ hash_of_names(tag_versions)) | _EIGHT_BYTES) >> 32
