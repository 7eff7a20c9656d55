"""Keeps a new node from founding a cluster while other nodes of its cluster run on this machine and have yet to call.

With `peers=["localhost"]`, the owner of the port is the only seed. When it ends, the next process to start gets the
port, and its seed is itself. It is empty, and the other workers have the entries.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, suppress

import trio

from crdtcache.core.replica import Replica
from crdtcache.network.local_nodes import nodes
from crdtcache.network.transport import REPLACEMENT

__all__ = ["await_neighbours"]


@trio.lowlevel.enable_ki_protection
async def await_neighbours(replica: Replica, lock: AbstractContextManager[object], wake: Callable[[], None]) -> None:
    """End the doubt "neighbours" of `replica` once those nodes are connected, or have had the time to call."""
    names: set[str] = set()
    with suppress(OSError, ValueError, RuntimeError):  # the folder may belong to another user; no more threads
        if REPLACEMENT.get() is None:  # otherwise no other process can call
            found = await trio.to_thread.run_sync(nodes, replica.profile.cluster, abandon_on_cancel=True)
            names = {node["name"] for _, node in found if not node.get("follows")} - {replica.name}
    with trio.move_on_after(2 * replica.tuning.redial_ms / 1_000):
        while names and not replica.joining.ready:
            await trio.sleep(0.01)
            with lock:
                names -= {peer.name for peer in replica.report.peers() if peer.connected}
    with lock:
        replica.joining.doubt("neighbours", holds=False)
    wake()
