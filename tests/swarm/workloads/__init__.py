"""Each workload draws its `requests(clients)`, and makes the `checks(calls, promises)` of its guarantees."""

from __future__ import annotations

from tests.swarm.workloads import codes, counters, loads, locks, permissions, sessions, values

WORKLOADS = (values, sessions, loads, permissions, locks, codes, counters)
