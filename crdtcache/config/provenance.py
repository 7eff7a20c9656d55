"""Where the settings of a node have come from, and what is doubtful about them. `resolution` works that out."""

from __future__ import annotations

from collections.abc import Mapping
from contextvars import ContextVar
from typing import Final, NamedTuple

NO_URL: Final = "no-url"


class Doubt(NamedTuple):
    """A probable mistake in the set-up, with the fields of the condition that `status()` shows for it."""

    kind: str
    subject: str
    text: str


class Provenance(NamedTuple):
    """`sources` has words such as "CRDTCACHE_URL" or "default" for each setting. It is empty for `Node(...)`."""

    sources: Mapping[str, str]
    doubts: tuple[Doubt, ...] = ()

    @property
    def lacks_url(self) -> bool:
        """Whether nothing has told the node where its cluster is."""
        return any(doubt.kind == NO_URL for doubt in self.doubts)


UNRESOLVED: Final = Provenance({})

of_new_node: Final = ContextVar("crdtcache provenance", default=UNRESOLVED)
"""That of the node whose constructor is running. It is no argument, because subclasses of `Node` would not take it."""
