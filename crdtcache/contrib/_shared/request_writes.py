"""The one wait for the region at the end of a request, which the middleware makes.

Until then the adapters leave their waits after deletes and saves to it, so 25 invalidations cost one round trip.
"""

from __future__ import annotations

from contextvars import ContextVar
from typing import Any, Final, Self

from crdtcache import Node
from crdtcache.cache.interfaces.cluster_view import Reach
from crdtcache.context_variables import assign
from crdtcache.contrib._shared.first_use import adapted_nodes
from crdtcache.contrib._shared.internals import Internals
from crdtcache.contrib._shared.outages import USUAL
from crdtcache.process.steps import await_

_current: Final[ContextVar[Writes | None]] = ContextVar("writes of the request", default=None)


class Writes:
    """Lets a request wait once for the region to confirm all its writes, on `node` or else on all adapters' nodes.

    Inside its `with`, adapters skip their own waits until `wait` is first called. After that they wait by themselves
    again, as for the writes of a streamed response or a background task.
    """

    def __init__(self, node: Node[Any, Any] | None, wait_s: float, also: Node[Any, Any] | None = None) -> None:
        self._nodes = (lambda: [node]) if node is not None else lambda: [*adapted_nodes(), also]
        self._wait_s = wait_s
        self._seen: dict[Node[Any, Any], int] = {}
        self._to: Reach = "region"
        self._writers()
        self.takes_waits = True

    def __enter__(self) -> Self:
        self._outer = _current.get()
        assign(_current, self)
        return self

    def __exit__(self, *_: object) -> None:
        self.takes_waits = False
        assign(_current, self._outer)

    def catch_up(self) -> None:
        """On a slow host, wait for the writes of earlier requests, so that even a plain `get` shows them."""
        for node in self._seen:
            Internals(node).lookups.catch_up_here(USUAL)

    async def acatch_up(self) -> None:
        """As `catch_up`, in an event loop."""
        for node in self._seen:
            lookups = Internals(node).lookups
            if lookups.is_out():
                await await_(lookups.catch_up(USUAL))

    def take_over(self, node: Node[Any, Any], wait_s: float, to: Reach) -> bool:
        """Whether the end of the request will wait for `node`. If so, at least for `wait_s`, and for `to`."""
        if not (self.takes_waits and any(each is node for each in self._nodes())):
            return False
        self._wait_s = max(self._wait_s, wait_s)
        if to == "all":
            self._to = to
        return True

    def wait(self) -> None:
        """Wait for the region, if there are writes that were not waited for."""
        self.takes_waits = False
        for node in self._writers():
            Internals(node).waiting.wait_region(self._wait_s, self._to)

    async def await_(self) -> None:
        """As `wait`, in an event loop."""
        self.takes_waits = False
        for node in self._writers():
            await Internals(node).waiting.await_region(self._wait_s, self._to)

    def _writers(self) -> list[Node[Any, Any]]:
        before, nodes = self._seen, [node for node in self._nodes() if node is not None]
        self._seen = {node: Internals(node).last_write() for node in nodes}
        return [node for node, stamp in self._seen.items() if stamp != before.get(node, 0)]


def leave_to_request(node: Node[Any, Any], wait_s: float, to: Reach) -> bool:
    """Leave a wait for the region to the end of the caller's request. False if the caller must wait by itself."""
    return (writes := _current.get()) is not None and writes.take_over(node, wait_s, to)


def wait_at_once() -> None:
    """Stop postponing this request's waits for the region to its end, so that each further call waits by itself.

    A log-out needs that, because it checks after each confirmation whether another request has saved the session again.
    """
    if (writes := _current.get()) is not None:
        writes.takes_waits = False
