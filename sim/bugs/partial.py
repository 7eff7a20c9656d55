"""Planted bugs in serving the partial members of release 0.2.0."""

from __future__ import annotations

from typing import Any

from crdtcache.core.compat import PartialMembers
from crdtcache.core.wire.messages import Answer
from sim.bugs import Patch, bug


@bug("partial-members")
def answer_of_a_node_that_is_behind() -> list[Patch]:
    """A replica does not say that it lacks a newer write which the asker has forgotten."""
    answer = vars(PartialMembers)["_answer"]

    def broken(*arguments: Any) -> Answer:
        told: Answer = answer(*arguments)
        return told._replace(behind=False)

    return [Patch(PartialMembers, "_answer", broken)]
