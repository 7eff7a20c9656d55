"""The events that a replica reports to its driver and its user.

Decision: events are collected in a list, which the caller drains after each call. So no code from outside runs in the
middle of a decision, and a test reads the list. Refused: callbacks.
Frames are no events. `Replica.poll` makes them when a link can take them.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from crdtcache.core.entry import Entry, Key
from crdtcache.core.wire.messages import Hello, MemberRecord


class Change(NamedTuple):
    """A visible value changed here. `kind` is "set", "deleted", "expired", "evicted" or "overwritten".

    "overwritten": `previous` lost against `entry`, a concurrent write that had not seen it. Each conflict is reported
    once, by the replica that knows it for certain.

    "outdated": lookups no longer find the key's old value, because the version of `entry` has arrived ahead of its
    value. A "set" follows when that value arrives (L2, X4). This kind only tells Redis clients with a local copy to
    drop it; handlers of `Node.on` never get it.
    """

    kind: str
    key: Key
    entry: Entry
    previous: Entry | None
    remote: bool


class Anew(NamedTuple):
    """The replica has a new origin, because its clock was set back (T5)."""

    former: int  # the old origin
    origin: int  # the new origin
    back_ms: int  # how far the clock was set back
    above: int  # writes and touches above this stamp were stamped again
    moved: Sequence[Moved]  # the entries that were stamped again


class Moved(NamedTuple):
    """A write or a touch that was stamped again."""

    key: Key
    before: tuple[int, int]  # the version that the entry had until then
    entry: Entry  # the entry with its new stamps


class PeerUp(NamedTuple):
    """The first link to a member is up."""

    link: int
    hello: Hello | MemberRecord


class PeerDown(NamedTuple):
    """The last link to a member is gone."""

    hello: Hello | MemberRecord
    reason: str


class PeerGone(NamedTuple):
    """A member is gone: no other member hears it, or it said that it was leaving."""

    member: MemberRecord
    reason: str  # "down" or "left"


class LinkBroken(NamedTuple):
    """The driver must close this link."""

    link: int
    reason: str


class Dial(NamedTuple):
    """The driver should try this address once, then call `connected` or `dial_failed`."""

    address: str


Event = Change | Anew | PeerUp | PeerDown | PeerGone | LinkBroken | Dial
