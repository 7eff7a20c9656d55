"""The witness records the events that one process gets from `cache.on(...)`: the evidence for the verdict.

Decision: only public events count as evidence. A counter inside the library would be checking itself.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any, Protocol

__all__ = ["PROBE", "Seen", "Witness"]

PROBE = "probe:"
"""Keys "probe:<service>:<slot>". Their value is the monotonic ns of the write."""


class Seen(Protocol):
    """The attributes of an event that the witness reads."""

    kind: str
    key: Any
    remote: bool
    version: Any

    @property
    def value(self) -> Any:
        """The value that the event brought."""


class Witness:
    """Collects the events of one node; `take()` returns the new ones as JSON fields.

    `is_result(key)`: whether the key holds the result of a cached function, or a page. Such writes are not listed: of
    two results, the one stays whose function began later, and an event does not say when that was. Pages get evicted.
    `now_ns` is the monotonic clock, which all processes of one machine share.
    """

    def __init__(self, is_result: Callable[[str], bool], now_ns: Callable[[], int] = time.monotonic_ns) -> None:
        self.gone: dict[str, str] = {}  # key -> version of the greatest delete seen here
        self.overwritten = 0
        self._is_result = is_result
        self._now_ns = now_ns
        self._wrote: list[list[object]] = []
        self._saw: list[list[object]] = []
        self._samples: list[list[object]] = []
        self._resurrections: list[str] = []

    def __call__(self, event: Seen) -> None:
        """The handler of "set", "deleted" and "overwritten"."""
        now = self._now_ns()
        if event.kind == "lost":  # there is no evidence of these events, for or against
            return
        key, version = str(event.key), str(event.version)
        if event.kind == "overwritten":
            self.overwritten += 1
            return
        if event.kind == "deleted":
            self.gone[key] = max(version, self.gone.get(key, ""))
        elif version < self.gone.get(key, ""):
            self._resurrections.append(f"{key} at {version}, deleted at {self.gone[key]}")
        if event.remote and event.kind == "set" and key.startswith(PROBE):
            self._samples.append([key.split(":")[1], event.value / 1e9, (now - event.value) / 1e6])
        if not self._is_result(key):
            (self._saw if event.remote else self._wrote).append([key, event.kind, version])

    def take(self) -> dict[str, Any]:
        """The events since the last call."""
        taken = {
            "wrote": self._wrote,
            "saw": self._saw,
            "samples": self._samples,
            "resurrections": self._resurrections,
        }
        self._wrote, self._saw, self._samples, self._resurrections = [], [], [], []
        return taken
