"""Planted bugs for the rule of readiness."""

from __future__ import annotations

from typing import Any

from crdtcache.core.members.readiness import Joining
from crdtcache.core.members.redial import AddressBook, Contact
from sim.bugs import Patch, bug


@bug("rolling-deploy")
def r1_any_peer_fills() -> list[Patch]:
    """R1: every linked member counts as ready, even an empty sibling."""

    def broken(self: Any) -> bool:
        return bool(self._links)

    return [Patch(Joining, "has_source", broken)]


@bug("rolling-deploy")
def r2_one_answer_settles_a_seed() -> list[Patch]:
    """R2: the first answer at a virtual IP is taken for the only node behind it."""

    def broken(self: Any, address: str, *, shared: bool) -> None:  # noqa: ARG001
        answered(self, address, shared=False)

    answered = AddressBook.answered
    return [Patch(AddressBook, "answered", broken)]


@bug("rolling-deploy")
def r4_refusal_ignored() -> list[Patch]:
    """R4: a seed that refuses counts as one that does not answer."""

    def broken(self: Contact, now_ns: int) -> bool:  # noqa: ARG001
        return False

    return [Patch(Contact, "was_refused", broken)]
