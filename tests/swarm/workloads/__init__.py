"""Each workload draws its `requests(clients)`, and makes the `checks(calls, promises)` of its guarantees."""

from tests.swarm.workloads import (
    codes,
    counters,
    elections,
    jobs,
    loads,
    locks,
    permissions,
    sessions,
    times,
    tokens,
    values,
)

WORKLOADS = (values, sessions, loads, permissions, locks, codes, counters)
"""Those of which a plan draws some."""

JUDGES = (*WORKLOADS, elections, jobs, times, tokens)
