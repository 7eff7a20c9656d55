"""Each workload draws its `requests(clients)`, and finds the `violations(calls, promises)` of its guarantees."""

from __future__ import annotations

from tests.swarm.workloads import codes, counters, loads, locks, sessions, values

WORKLOADS = (values, sessions, loads, locks, codes, counters)
