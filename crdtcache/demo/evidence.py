"""The evidence for the verdict: the events that each process has seen, and the versions that all must show in the end.

Decision: a write counts as soon as a second process has reported it. From then on, losing it is a failure. Processes
report all the time, so their reports survive a SIGKILL. Versions are kept as text: fixed-width hex, whose order as
strings is the order of the versions.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, NamedTuple, cast

from crdtcache import Event

__all__ = ["PROBE", "Ledger", "LedgerOp", "Loss", "Witness", "honours", "stamp_ms"]

_COUNTER_BITS = 16

PROBE = "probe:"
"""Keys "probe:<service>:<slot>". Their value is the monotonic ns of the write."""


class LedgerOp(NamedTuple):
    """A write (`kind` "set") or a delete ("deleted") of one key."""

    version: str
    kind: str


class Loss(NamedTuple):
    """`node` should show the operation `owed` in the end, or a newer one, and shows the version `shown`."""

    node: str
    key: str
    owed: LedgerOp
    shown: str | None


def stamp_ms(version: str) -> int:
    """The Unix ms in the text of a version."""
    return int(version[:16], 16) >> _COUNTER_BITS


def honours(kind: str, version: str, shown: str | None) -> bool:
    """Whether a node that shows version `shown` (None: no value) has applied the operation `kind` at `version`."""
    if shown is None:
        return kind == "deleted"
    return shown > version or (shown == version and kind == "set")


class Ledger:
    """Collects the reports of all processes. `side_of(node)` is True for nodes in the region that is cut off."""

    def __init__(self, side_of: Callable[[str], bool]) -> None:
        self.side_of = side_of
        self.cut_ms: int | None = None  # Unix ms when the region was cut off, None while it is connected
        self.left: dict[str, LedgerOp] = {}  # key -> greatest operation that another process has seen
        self.own: dict[str, dict[str, LedgerOp]] = defaultdict(dict)  # node -> key -> its own greatest
        self.writes_left: set[str] = set()
        self.deletes_left: set[str] = set()
        self.sides: dict[str, set[bool]] = defaultdict(set)  # key -> sides that wrote it while apart
        self.cut_deletes: set[str] = set()  # keys deleted while the two sides were apart

    def wrote(self, node: str, rows: Iterable[Sequence[object]]) -> None:
        """Operations of `node` itself, as (key, kind, version)."""
        for row in rows:
            key, op = _parse(row)
            _raise(self.own[node], key, op)
            if self.cut_ms is not None and stamp_ms(op.version) > self.cut_ms:
                self._meanwhile(node, key, op)

    def _meanwhile(self, node: str, key: str, op: LedgerOp) -> None:
        if op.kind == "set":
            self.sides[key].add(self.side_of(node))
        else:
            self.cut_deletes.add(key)

    def forget_own(self, node: str) -> None:
        """`node` was killed: its writes that no other process has seen are gone, and that is allowed."""
        self.own.pop(node, None)

    def saw(self, rows: Iterable[Sequence[object]]) -> None:
        """Operations of other processes, seen by an event: the same rows."""
        for row in rows:
            key, op = _parse(row)
            _raise(self.left, key, op)
            (self.writes_left if op.kind == "set" else self.deletes_left).add(op.version)

    def owed(self, alive: Iterable[str]) -> dict[str, LedgerOp]:
        """Key -> the greatest operation that a second process has seen, or that its writer in `alive` still has."""
        owed = dict(self.left)
        for node in alive:
            for key, op in self.own[node].items():
                _raise(owed, key, op)
        return owed

    def target(self, alive: Iterable[str]) -> dict[str, tuple[str, str]]:
        """The data of an up-to-date process: key -> (version, kind)."""
        return {key: (op.version, op.kind) for key, op in self.owed(alive).items()}

    def superseded(self, target: Mapping[str, tuple[str, str]]) -> list[str]:
        """The keys of `target` that have changed again since."""
        return [key for key, (version, _) in target.items() if key in self.left and self.left[key].version > version]

    def conflicts(self) -> list[str]:
        """The keys that were written on both sides of the cut."""
        return sorted(key for key, sides in self.sides.items() if len(sides) == 2)

    def losses(self, finals: Mapping[str, Mapping[str, str]]) -> list[Loss]:
        """Compare `finals` (node -> key -> visible version) with `owed`; list the differences."""
        owed = self.owed(finals)
        return [
            Loss(node, key, op, shown.get(key))
            for node, shown in sorted(finals.items())
            for key, op in sorted(owed.items())
            if not honours(op.kind, op.version, shown.get(key))
        ]


def _parse(row: Sequence[object]) -> tuple[str, LedgerOp]:
    key, kind, version = row
    if kind not in {"set", "deleted"}:
        raise ValueError(f"not an operation: {row!r}")
    return str(key), LedgerOp(str(version), str(kind))


def _raise(ops: dict[str, LedgerOp], key: str, op: LedgerOp) -> None:
    known = ops.get(key)
    if known is None or op > known:
        ops[key] = op


class Witness:
    """Collects the events of one node; `take()` returns the new ones as JSON fields.

    `is_result(key)`: whether the key holds the result of a cached function, or a page. Such writes are not listed: of
    two results, the one stays whose function began later, and an event does not say when that was. Pages get evicted.
    `now_ns` is the monotonic clock, which all processes of one machine share.

    Decision: only public events count as evidence. A counter inside the library would be checking itself.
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

    def __call__(self, event: Event) -> None:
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
            written_ns = cast("int", event.value)
            self._samples.append([key.split(":")[1], written_ns / 1e9, (now - written_ns) / 1e6])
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
