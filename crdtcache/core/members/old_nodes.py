"""Finds out whether a replica or a worker of 0.13.0 may run anywhere in the cluster.

A replica sees the releases only of its own workers and of the members that it is linked to. So each tells its links how
many hops away the nearest such process is. When the last one ends, the distances count up to `FAR`.

Decision: distances. Refused: a flag that is passed on, which replicas in a ring would confirm to each other for ever.
"""
# Only for a rolling upgrade with 0.13.0: this file, and all uses of `old_nodes` and `may_run_0_13`.

from collections.abc import Callable, Mapping
from typing import Final

from crdtcache.core.link_state import Link
from crdtcache.core.members.member_list import Member, Members
from crdtcache.core.wire.messages import OldNodes

WIRE_OF_0_13: Final = 2
FAR: Final = 12  # more hops than lie between any two members


class OldReleases:
    """Tracks the distance to the nearest process of 0.13.0.

    `may_run` becomes true as soon as there is a sign of one. It may stay true for a second after the last has ended.
    """

    def __init__(self, members: Members, links: Mapping[int, Link], send: Callable[[Link, OldNodes], None]) -> None:
        self.may_run = False
        self._members = members
        self._links = links
        self._send = send
        self._has_old_workers = False
        self._told: int | None = None  # None until there was something to tell

    def note_workers(self, *, any_old: bool) -> None:
        """Set whether a follower of this replica runs 0.13.0."""
        if any_old != self._has_old_workers:
            self._has_old_workers = any_old
            self.review()

    def met(self, member: Member, link: Link) -> None:
        """Note the release of a newly linked member, and tell it the distance."""
        if link.hello.wire_max <= WIRE_OF_0_13:
            member.hops_to_old = 0
        elif member.hops_to_old is None:
            member.hops_to_old = FAR
        if self._told is not None:
            self._send(link, OldNodes(self._told))
        self.review()

    def heard(self, link: Link, message: OldNodes) -> None:
        """Note the distance that a member has told."""
        self._members.known[link.hello.origin].hops_to_old = message.hops
        self.review()

    def review(self) -> None:
        """Update `may_run`, and tell the members if the distance has changed."""
        members = self._members.known.values()
        linked = [member.hops_to_old for member in members if member.link is not None]
        through_links = [hops + 1 for hops in linked if hops is not None]
        hops = 0 if self._has_old_workers else min([FAR, *through_links])
        self.may_run = hops < FAR or any(map(self._may_hide_one, members))
        if hops != (FAR if self._told is None else self._told):
            self._told = hops
            for link in self._links.values():
                self._send(link, OldNodes(hops))

    def _may_hide_one(self, member: Member) -> bool:
        """Whether `member` is out of reach, and is not known to have been free of 0.13.0."""
        return not member.hops_to_old and not self._members.has_ended(member) and self._members.is_absent(member)
