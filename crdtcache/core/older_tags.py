"""Makes a tag's invalidation by a release up to 0.8.0 as complete as a new one, by recognizing it when it arrives.

Later ones also delete the empty tag, which ends the values whose tags are unknown (`cache.tags.ANY`). A replica does
that on behalf of an older peer, follower or data directory. Any entry of a tag counts as its invalidation, because a
new entry may have replaced the tombstone on the way.
"""

from __future__ import annotations

from crdtcache.core.entry import Key
from crdtcache.core.map.internal_keys import TAG, is_tag
from crdtcache.core.wire import messages as wire


def is_named_tag(key: Key | None) -> bool:
    """Whether `key` is that of any tag but the empty one, whose tombstone must not cause another."""
    return key is not None and is_tag(key) and key != TAG


def may_invalidate(message: wire.Message) -> bool:
    """Whether a peer's `message` changes or removes the entry of a tag."""
    match message:
        case wire.Delta():
            return any(map(is_named_tag, wire.ItemColumns.of(message.items).keys))
        case wire.Ahead() | wire.Offer() | wire.List():
            return any(is_named_tag(key) for key, _ in message.entries)
        case wire.Gone():
            return any(is_named_tag(key) for key, _, _ in message.versions)
    return False
