"""How the protocol tells the code around it what has happened, and which connections to open or close.

Decision: events are collected in a list, which the caller drains after each call. So no code from outside runs in the
middle of a decision, and a test reads the list. Refused: callbacks.
Frames are no events. `Replica.poll` makes them when a link can take them.
"""

from collections.abc import Sequence
from typing import NamedTuple

from crdtcache.core.entry import Entry, Key
from crdtcache.core.wire.messages import Hello, MemberRecord


class Change(NamedTuple):
    """Reports that the value which lookups find for a key has changed on this node.

    `kind` is "set", "deleted", "expired", "evicted", or one of these three:

    "overwritten": two nodes have written the key without knowing of each other's write, and `previous` has lost against
    `entry`. Only one replica reports each such conflict: the one that can tell for certain that
    the writes were concurrent.

    "outdated": this node has heard that the key was written, but the new value is still on its way, because it is large
    or the link is slow. Lookups no longer find the old value, and a "set" follows when the new one arrives. The rules
    are "the former value" (L2) and "versions overtake values" (X4). This kind only tells Redis clients to drop their
    local copies; handlers of `Node.on` never get it.

    "blind_delete": this follower has deleted a key of which it had no value cached. The replica may have had one, but
    does not tell a follower of its own writes. Only mirrors get this kind, because they may still hold that value.
    """

    kind: str
    key: Key
    entry: Entry
    previous: Entry | None
    remote: bool


class Anew(NamedTuple):
    """Reports that the replica's clock was set back, so that it has a new writer id (`origin`) and new timestamps.

    The rule is "set back" (T5).
    """

    former: int  # the old origin
    origin: int  # the new origin
    back_ms: int  # how far the clock was set back
    above: int  # writes and touches above this stamp were stamped again
    moved: Sequence[Moved]  # the entries that were stamped again


class Moved(NamedTuple):
    """One entry that was given an earlier timestamp, because this replica's clock had run ahead and was set back.

    It also has the version that the entry had before.
    """

    key: Key
    before: tuple[int, int]  # the version that the entry had until then
    entry: Entry  # the entry with its new stamps


class PeerUp(NamedTuple):
    """Reports that another replica is now connected: the first link to it is up."""

    link: int
    hello: Hello | MemberRecord


class PeerDown(NamedTuple):
    """Reports that another replica is no longer connected: the last link to it is gone."""

    hello: Hello | MemberRecord
    reason: str


class PeerGone(NamedTuple):
    """Reports that a member is gone for the whole cluster: no other member hears it, or it said that it was leaving."""

    member: MemberRecord
    reason: str  # "down" or "left"


class LinkBroken(NamedTuple):
    """Tells the code that owns the sockets to close this connection."""

    link: int
    reason: str


class Dial(NamedTuple):
    """Tells the code that owns the sockets to try this address once, and then call `connected` or `dial_failed`."""

    address: str


Event = Change | Anew | PeerUp | PeerDown | PeerGone | LinkBroken | Dial
