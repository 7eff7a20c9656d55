"""Keeps the keys that Flask-Caching had without a prefix in step with its present ones.

A worker of 0.13.0 knows only the former key. So a change also removes that key, an `add` takes both, and a value that
such a worker cannot delete ends soon. A pinned former key is a code, a lock or a limit, and counts until it expires.
"""
# Only for a rolling upgrade with 0.13.0: this file, and all uses of `FormerKeys`.

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from crdtcache.contrib._shared.first_use import FirstUse
from crdtcache.core.entry import is_pinned

#: How long a value lasts at most while a worker may fail to delete it.
SHORT_S: Final = 60.0


class FormerKeys:
    """Tells which former keys of one node still matter. None stands for a key that has not moved."""

    def __init__(self, first_use: FirstUse) -> None:
        self._first_use = first_use

    def are_in_use(self) -> bool:
        """Whether there is a sign of 0.13.0. An outage is none, or it would shorten the values of every cluster."""
        internals = self._first_use.started()
        return internals.may_run_0_13 and internals.lookups.is_sure(strict=True)

    def is_taken(self, former: Any) -> bool:
        """Whether `former` has an entry that makes an `add` lose."""
        entry = None if former is None else self._first_use.started().peek_entry(former)
        return entry is not None and (is_pinned(entry) or self.are_in_use())

    def is_held(self, former: Any) -> bool:
        """Whether an `add` has stored `former`."""
        entry = None if former is None else self._first_use.started().peek_entry(former)
        return entry is not None and is_pinned(entry)

    def to_delete(self, formers: Iterable[Any]) -> list[Any]:
        """Those of `formers` that a delete must remove too."""
        moved = [former for former in formers if former is not None]
        internals = self._first_use.started()
        if internals.may_run_0_13:
            return moved
        return [former for former in internals.prefetched(moved) if self.is_held(former)]
