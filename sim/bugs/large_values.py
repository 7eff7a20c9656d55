"""Planted bugs for large values."""

from __future__ import annotations

from crdtcache.core.link_state import Link
from crdtcache.core.values.transfer import Transfer
from sim.bugs import Patch, bug


@bug("large-values")
def parts_lost_with_their_link() -> list[Patch]:
    """L3: the parts of a large value that were on their way when a link was lost are not requested again."""

    def broken(self: Transfer, link: Link) -> None:
        for offset, (_, number, _) in list(self.asked.items()):
            if number == link.number:
                del self.asked[offset]

    return [Patch(Transfer, "take_back", broken)]
