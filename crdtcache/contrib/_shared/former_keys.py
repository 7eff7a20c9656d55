"""Keeps the keys that Flask-Caching had without a prefix in step with its present ones.

A worker of 0.13.0 knows only the former key. So a change also removes that key, an `add` takes both, and a value that
such a worker cannot delete ends soon. A pinned former key is a code, a lock or a limit, and counts until it expires.

After the upgrade, a former value is read until this cache changes its key or is cleared. It is then hidden, and not
deleted, because another service may own the key.
"""
# Only for a rolling upgrade with 0.13.0, and for its stored values: this file, and all uses of `FormerKeys`.

from collections.abc import Iterable
from typing import Any, Final

from crdtcache.contrib._shared.first_use import FirstUse
from crdtcache.core.clock import stamp_ms
from crdtcache.core.entry import OWN_TAG, is_pinned

#: How long a value lasts at most while a worker may fail to delete it.
SHORT_S: Final = 60.0
#: A tag that hides all earlier former values. With a key behind it, it hides the value of that key.
_HIDING: Final = f"{OWN_TAG}former:"


class FormerKeys:
    """Tells which former keys of one node still matter. None stands for a key that has not moved."""

    def __init__(self, first_use: FirstUse) -> None:
        self._first_use = first_use

    def are_in_use(self) -> bool:
        """Whether there is a sign of 0.13.0. An outage is none, or it would shorten the values of every cluster."""
        internals = self._first_use.started()
        return internals.may_run_0_13 and internals.lookups.is_sure(strict=True)

    def is_readable(self, former: Any) -> bool:
        """Whether `former` has a value that may be of 0.13.0, and that this cache has not changed since."""
        node = self._first_use.node()
        if former is None or (version := node.version(former)) is None:
            return False
        if not (stamp_ms(version.stamp) < self._first_use.internals.began_ms or self.are_in_use()):
            return False
        hidings = map(node.version, (_HIDING, _HIDING + ascii(former)))
        return all(each is None or each.stamp < version.stamp for each in hidings)

    def hide(self, formers: Iterable[Any]) -> None:
        """Hide the values of `formers` for as long as they last."""
        node = self._first_use.node()
        for former in formers:
            if former is not None and node.version(former) is not None:
                self._first_use.internals.mark_tag(_HIDING + ascii(former), former)

    def hide_all(self) -> None:
        """Hide all former values that are stored by now."""
        self._first_use.internals.mark_tag(_HIDING)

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
