"""Says on which nodes of which a tool's result holds, and what keeps it from holding on all."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, Final, NamedTuple

from crdtcache.process.conditions import conditions_in

_SILENT_SEEDS: Final = ("alone", "isolated", "silent-seed")
_MOST_NAMED: Final = 10


class Confirmation(NamedTuple):
    """The names of the nodes that have answered and of those that have not, and each problem with its cure."""

    nodes: list[str]
    missing: list[str]
    problems: list[str]

    @property
    def summary(self) -> str:
        """Such as "2 of 3 nodes (web-1, web-2)"."""
        return f"{len(self.nodes)} of {len(self.nodes) + len(self.missing)} nodes ({_some(self.nodes)})"


def confirmation_of(status: Mapping[str, Any], silent: Collection[str] = ()) -> Confirmation:
    """Judge by the `status` of a node, after a wait for all peers that are up, of which `silent` have not answered.

    Such a wait leaves out the members that are down. But these may be serving users beyond a partition.
    """
    peers = [peer for peer in status["peers"] if peer["connected"] or peer["standing"] != "left"]
    down = [peer["name"] for peer in peers if peer["standing"] == "down" and not peer["connected"]]
    missing = sorted({*down, *silent})
    problems = []
    if missing:
        problems.append(
            f"no answer from {_some(missing)}: repeat this when `crdtcache status` shows them as connected, "
            "or after `crdtcache forget NAME` for each one that is gone for good"
        )
    elif not status["ready"]:
        problems.append(f"{status['name']} is not ready: repeat this when `crdtcache status` exits with 0")
    elif len(peers) == len(status["peers"]):
        # A node that has started during a partition knows the other side only as seeds. If a member has left, however,
        # its address is expected to be silent.
        problems += [each.text for each in conditions_in(status) if each.kind in _SILENT_SEEDS]
    answered = sorted(peer["name"] for peer in peers if peer["name"] not in missing)
    return Confirmation([status["name"], *answered], missing, problems)


def _some(names: list[str]) -> str:
    more = len(names) - _MOST_NAMED
    return ", ".join(names[:_MOST_NAMED]) + (f" and {more} more" if more > 0 else "")
