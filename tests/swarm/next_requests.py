"""Users who stay in one region, as the manual advises. Each of their requests goes to another worker than the last.

A fault of another region exempts none of their checks.
"""

from collections.abc import Iterator

from tests.swarm.clients import AT_THE_END, Clients
from tests.swarm.plan import Request

_VISIT = ("visit",)
_GET = ("get", "one")
_JOURNEYS = {
    "guest": [("log_in",), _VISIT, ("save", 1, 0), _VISIT, ("save", 2, 0), _VISIT, ("log_out", False), _VISIT, _VISIT],
    "draft": [("put", "v0", None, "one"), _GET, ("put", "v1", None, "one"), _GET, _GET, ("delete", "one"), _GET],
    "job": [("hold", 30, False, 0, 0.01)] * 3,
}


def requests(clients: Clients) -> Iterator[Request]:
    """Of each kind, one user comes at any time, and three together when all faults are over."""
    for kind, calls in _JOURNEYS.items():
        early, *late = clients.keys(calls[0][0], kind, 4)
        yield clients.in_one_region(round(clients.random.uniform(0, clients.set_up.busy_s), 3), early, calls)
        yield from (clients.in_one_region(AT_THE_END, key, calls) for key in late)
