"""All that decides a run: a set-up, and the requests and faults with their times in seconds."""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple


@dataclass(frozen=True)
class SetUp:
    n: int = 3
    regions: tuple[str, ...] = ("eu",)
    workers: int = 1
    one_copy_per_host: bool | str = False
    shared_memory: bool = False
    disk: bool = False
    maxsize: int | None = None  # None: the cache never fills
    django: bool = False  # the node is that of Django's cache
    session_alias: bool = False  # Django's sessions have an alias with a NAMESPACE
    distributed_lock: bool = False  # of dogpile.cache

    @property
    def hosts(self) -> list[str]:
        count = len(self.regions)
        return [f"{self.regions[index % count]}-{index // count + 1}" for index in range(self.n)]


class Request(NamedTuple):
    at: float
    host: str
    worker: int
    entry_point: str
    name: str
    args: tuple


class Fault(NamedTuple):
    at: float
    kind: str
    place: str  # a host or a region
    lasts: float
    by: float = 0.0


@dataclass(frozen=True)
class Plan:
    seed: int
    set_up: SetUp
    steps: tuple[Request | Fault, ...]


def region_of(host: str) -> str:
    return host.partition("-")[0]
