"""Named situations. Each is one sentence, and a function from a seed to a plan.

Decision: a scenario draws its plan and never runs anything. So the same tools can list, save, replay and shrink every
scenario.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from dataclasses import dataclass
from importlib import import_module

from sim.engine.plan import Plan, PlanError

__all__ = ["SCENARIOS", "Scenario", "find", "scenario"]

_ROOMS = (
    *("named", "loading", "directed", "returners", "adoption", "membership", "spreading", "disks", "large_values"),
    *("full", "followers", "deploys", "partitions", "swarm", "slow_links", "upgrades", "regions", "written_once"),
    "fleet",
)


@dataclass(frozen=True, slots=True)
class Scenario:
    """`draw(seed, nodes)` gives the plan. If `nodes` is None, the scenario chooses the number."""

    name: str
    sentence: str
    draw: Callable[[int, int | None], Plan]


SCENARIOS: dict[str, Scenario] = {}


def scenario(draw: Callable[[int, int | None], Plan]) -> Callable[[int, int | None], Plan]:
    """Register a function under its name. The first sentence of its docstring says what the scenario shows."""
    name = draw.__name__.replace("_", "-")
    sentence = (inspect.getdoc(draw) or "").partition("\n\n")[0].replace("\n", " ")
    assert name not in SCENARIOS, f"two scenarios are called {name}"
    SCENARIOS[name] = Scenario(name, sentence, draw)
    return draw


def find(name: str) -> Scenario:
    """The scenario with that name. Raises `PlanError`, which names similar ones."""
    load()
    if name not in SCENARIOS:
        near = [other for other in SCENARIOS if name[:3] in other] or list(SCENARIOS)
        raise PlanError(f"no scenario {name!r}; there are {', '.join(near)}")
    return SCENARIOS[name]


def load() -> None:
    """Import the modules that register scenarios."""
    for room in _ROOMS:
        import_module(f"sim.scenarios.{room}")
