"""What the clients and the operator saw. The judges get nothing else, and never look into a node."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, NamedTuple

from tests.swarm.plan import region_of


@dataclass(frozen=True, eq=False)
class Call:
    """A request. One that is not `ok` has raised an `error` or died with its process, and may have had its effect."""

    host: str
    worker: int
    entry_point: str
    name: str
    args: tuple
    began: float
    ended: float
    ok: bool = True
    result: Any = None
    error: BaseException | None = None

    @property
    def key(self) -> str:
        return self.args[0]

    def __str__(self) -> str:
        outcome = repr(self.error or self.result) if self.ok or self.error else "no answer"
        arguments = ", ".join(map(repr, self.args))
        return f"{self.began:7.3f} {self.ended:7.3f}  {self.host}/{self.worker}  {self.name}({arguments}) -> {outcome}"


class Trouble(NamedTuple):
    """A fault, with the times at which it really began and ended."""

    kind: str
    place: str
    began: float
    ended: float
    by: float = 0.0

    def strikes(self, host: str) -> bool:
        return self.place in (host, region_of(host))

    def __str__(self) -> str:
        by = f" by {self.by} s" if self.by else ""
        return f"{self.began:7.3f} {self.ended:7.3f}  {self.place:6}  {self.kind}{by}"


class Violation(NamedTuple):
    rule: str
    evidence: tuple

    def __str__(self) -> str:
        return "\n".join([self.rule, *(f"  {each}" for each in self.evidence)])


def named(calls: list[Call], *names: str, key: str | None = None) -> list[Call]:
    return [call for call in calls if call.name in names and key in (None, call.key)]


def answered(calls: list[Call], *names: str, key: str | None = None) -> list[Call]:
    return [call for call in named(calls, *names, key=key) if call.ok]
