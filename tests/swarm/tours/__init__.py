"""Tours: short scripts that follow one promise of the manual across hosts, with the right results written down.

Random requests suit the promises that hold under any faults. A tour suits those that need an order of steps, such as a
refresh or a timeout. The name of a tour is the rule that it judges.
"""

import inspect
from dataclasses import replace
from random import Random
from types import ModuleType

from tests.swarm import events
from tests.swarm.clients import AT_THE_END
from tests.swarm.plan import Plan, SetUp, Tour
from tests.swarm.tours import (
    adapters,
    calls,
    drills,
    entries,
    fine_print,
    full_caches,
    functions,
    joins,
    local_reads,
    middleware,
    ordeals,
    outages,
    overlaps,
    pages,
    pairs,
    recoveries,
    regions,
    reports,
    revocations,
    routes,
    runs,
    users,
)
from tests.swarm.tours.needs import NEEDS, PROGRAMMES
from tests.swarm.workloads import locks, sessions, times, values


def _scripts(*modules: ModuleType) -> dict:
    return {
        name: each
        for module in modules
        for name, each in vars(module).items()
        if inspect.isfunction(each) and each.__module__ == module.__name__ and not name.startswith("_")
    }


_CALM = adapters, calls, entries, functions, middleware, pages, routes, runs, users, fine_print, overlaps
CALM = {name: each for name, each in _scripts(*_CALM).items() if name not in NEEDS}
_WITH_FAULTS = drills, full_caches, joins, local_reads, ordeals, outages, overlaps, pairs, recoveries, regions
_WITH_FAULTS += reports, revocations
DRILLS = {name: each for name, each in _scripts(*_WITH_FAULTS).items() if name in NEEDS}
TOURS = CALM | DRILLS


def plan(seed: int, turn: int) -> Plan:
    """A third of the calm tours run side by side, among other requests. The drills whose `turn` it is come last."""
    random = Random(seed)
    programme = PROGRAMMES[turn % len(PROGRAMMES)]
    set_up = _set_up_for(programme[0], random)
    steps = [Tour(AT_THE_END, drill) for drill in programme]
    if not set_up.fills and set_up.preset:
        steps += [Tour(round(random.uniform(0, 5), 4), name) for name in list(CALM)[turn % 3 :: 3]]
        steps += events.traffic(seed, set_up, [], values, sessions, locks, times)
    return Plan.of(seed, set_up, steps)


def alone(seed: int, name: str) -> Plan:
    """A plan with nothing but one tour or drill."""
    return Plan.of(seed, _set_up_for(name, Random(seed)), [Tour(AT_THE_END, name)])


def _set_up_for(name: str, random: Random) -> SetUp:
    return replace(events.of_the_manual(random), session_ttl=SetUp.session_ttl, **NEEDS.get(name, {"workers": 1}))
