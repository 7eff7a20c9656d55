"""Tours: short scripts that follow one promise of the manual across hosts, with the right results written down.

Random requests suit the promises that hold under any faults. A tour suits those that need an order of steps, such as a
refresh or a timeout. Each public function of these modules is a tour, and its name is the rule that it judges.
"""

from __future__ import annotations

import inspect
from dataclasses import replace
from random import Random
from types import ModuleType

from tests.swarm import events
from tests.swarm.clients import AT_THE_END
from tests.swarm.plan import Plan, Tour
from tests.swarm.tours import drills, entries, functions, middleware, pages, users
from tests.swarm.workloads import locks, sessions, times, values


def _scripts(*modules: ModuleType) -> dict:
    return {
        name: each
        for module in modules
        for name, each in vars(module).items()
        if inspect.isfunction(each) and each.__module__ == module.__name__ and not name.startswith("_")
    }


CALM = _scripts(entries, functions, middleware, pages, users)
DRILLS = _scripts(drills)
TOURS = CALM | DRILLS


def plan(seed: int, turn: int) -> Plan:
    """Half of the calm tours run side by side, among other requests. The drill whose `turn` it is comes last."""
    random = Random(seed)
    drill = list(DRILLS)[turn % len(DRILLS)]
    set_up = replace(events.of_the_manual(random), **drills.NEEDS.get(drill, {}))
    steps = [Tour(AT_THE_END, drill)]
    if not set_up.fills:
        steps += [Tour(round(random.uniform(0, 5), 4), name) for name in list(CALM)[turn % 2 :: 2]]
        steps += events.traffic(seed, set_up, [], values, sessions, locks, times)
    return Plan.of(seed, set_up, steps)
