"""What all processes of a run share: their configuration, the database and the true time."""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field

from tests.swarm.history import Start
from tests.swarm.plan import SetUp


@dataclass
class Outside:
    set_up: SetUp
    now: Callable[[], float]
    revisions: Counter[str] = field(default_factory=Counter)  # the database: how often each row has changed
    cookies: dict[str, str] = field(default_factory=dict)  # the session token in the browser of each user
    at_next_start: list[Callable] = field(default_factory=list)  # for the next new worker, before it is ready
    starts: list[Start] = field(default_factory=list)

    def read(self, key: str) -> tuple[int, float]:
        """The revision of a row, and the time of this query."""
        return self.revisions[key], self.now()

    def update(self, key: str) -> int:
        self.revisions[key] += 1
        return self.revisions[key]


current: Outside | None = None
