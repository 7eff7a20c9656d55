"""A rejecting firewall cuts off a host, until each side has seen all that it would see if the other had ended."""

from collections.abc import Iterator

from tests.swarm.clients import Clients
from tests.swarm.plan import Fault, Request

SHARE = 0.15  # of the plans in which the other hosts are a majority

_LASTS_S = 38
_DOWN_S = 30  # by then, even a host without other accusers has declared the others down


def fault(host: str) -> Fault:
    return Fault(1, "reject", host, _LASTS_S)


def requests(clients: Clients, reject: Fault) -> Iterator[Request]:
    """Late in the cut, each side revokes a role that the other has just loaded, and deletes a value that both have."""
    other = clients.random.choice([host for host in clients.set_up.hosts if host != reject.place])
    late = reject.at + _DOWN_S
    sides = [(reject.place, other), (other, reject.place)]
    roles = clients.keys("authorize", "walled-role", 2)
    values = clients.keys("put", "walled-value", 2)
    for (reader, writer), role, value in zip(sides, roles, values, strict=True):
        yield clients.request(late, "authorize", role, "function")._replace(host=reader)
        yield clients.request(late + 1, "revoke", role, "function")._replace(host=writer)
        yield clients.request(late + 6, "authorize", role, "function")._replace(host=reader)
        yield from clients.at_the_end("authorize", role, "function")
        yield clients.request(0, "put", value, "v0", None, "one")._replace(host=reader)
        yield clients.request(late, "delete", value, "one")._replace(host=writer)
        yield from clients.at_the_end("get", value, "one")
