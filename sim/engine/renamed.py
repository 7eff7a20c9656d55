"""Lets the simulator read the core of an older release by the attribute names of this checkout."""

from __future__ import annotations

from types import ModuleType
from typing import Any, Final

__all__ = ["add_current_names"]

# Each attribute that the simulator reads and that was renamed: its name in the releases up to 0.9.0, and today's.
RENAMED: Final[tuple[tuple[str, str], ...]] = (
    # The map and its context.
    ("doubted_until_ms", "untrusted_until_ms"),
    ("clear_mark", "clear_version"),
    ("prune_mark", "prune_point"),
    ("mark_of", "version_for"),
    ("shown", "visible"),
    ("mark_session", "flag_session"),
    # Members.
    ("row", "record"),
    ("standing", "state"),
    # Links and repair.
    ("rows", "frontiers"),
    ("session", "repair"),
    # Calls.
    ("clear_space", "clear_namespace"),
)


class _Alias:
    """Reads an attribute by its former name. An object's own attribute of the new name comes first."""

    def __init__(self, former: str) -> None:
        self._former = former

    def __get__(self, instance: object, owner: type) -> Any:
        return getattr(owner if instance is None else instance, self._former)


def add_current_names(module: ModuleType, source: str) -> None:
    """Give the classes of a release's module, which was made from `source`, today's names beside their own."""
    classes = [each for each in vars(module).values() if isinstance(each, type) and each.__module__ == module.__name__]
    for former, current in RENAMED:
        if former not in source:
            continue
        for kind in classes:
            if not hasattr(kind, current):
                setattr(kind, current, _Alias(former))
