"""Decides which nodes of the process a middleware or a probe looks after."""

from typing import Any

from crdtcache import Node
from crdtcache.contrib._shared.first_use import adapted_nodes
from crdtcache.contrib._shared.internals import started_nodes


def all_nodes() -> list[Node[Any, Any]]:
    """The nodes that were started and not closed, and those that an adapter starts at their first use."""
    return list(dict.fromkeys([*started_nodes(), *adapted_nodes()]))


def nodes_of_framework(of_lifespan: Node[Any, Any] | None = None) -> list[Node[Any, Any]]:
    """The nodes of the adapters and of FastAPI's lifespan. In a process without such a node, those that were started.

    The probe and read-your-writes use this when they stand alone, since a program may keep a further node out of them.
    """
    nodes: list[Node[Any, Any]] = adapted_nodes()
    if of_lifespan is not None and of_lifespan not in nodes:
        nodes.append(of_lifespan)
    return nodes or started_nodes()
