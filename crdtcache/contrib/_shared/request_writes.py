"""Lets a request wait once, at its end, until the region has its writes. The middleware makes that wait.

Until then the adapters leave their waits after deletes and saves to it, so 25 invalidations cost one round trip.

Decision: no response waits for a result that a cached function has stored after a miss. A host that lacks it runs the
function, and an invalidation beats it in any order (`load_order`). Only a scan and a `refresh` must have heard of
it (`Scans.hear_region`). Refused: the same for a `set` after a missed `get`, which may begin a cart.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any, Self, TypeAlias

from crdtcache import Node
from crdtcache.cache.interfaces.cluster_view import Reach
from crdtcache.contrib._shared.internals import Internals, is_on_slow_host, last_writes, send_writes
from crdtcache.contrib._shared.outages import USUAL
from crdtcache.process import request_scope
from crdtcache.process.event_loops import event_loop
from crdtcache.process.steps import await_
from crdtcache.timeouts import TIMEOUTS

Nodes: TypeAlias = Callable[[], list[Node[Any, Any]]]
"""Returns the nodes that a middleware looks after. A request may add one, by the first use of an adapter."""


class Writes:
    """The writes of one `request` on `nodes`. Its `with` opens the scope of that request, if nobody has yet.

    Inside the `with`, adapters skip their own waits until `are_new` is first called. After that they wait by themselves
    again, as for the writes of a streamed response or a background task.

    Most requests need no wait. So a middleware asks `is_behind` and `are_new` first, which cost little.
    """

    __slots__ = ("_nodes", "_outer", "_request", "_scope", "_stamps", "_to", "_wait_s", "is_behind", "takes_waits")

    def __init__(self, request: request_scope.Request, nodes: Nodes, wait_s: float) -> None:
        self._request = request
        self._nodes = nodes
        self._wait_s = wait_s
        self._to: Reach = "region"
        # For each node of the process, its last write that needs no wait. Most requests never have to ask `nodes`.
        self._stamps = last_writes()
        self.takes_waits = True
        #: Whether the request must begin with a `catch_up`.
        self.is_behind = is_on_slow_host(self._stamps)

    def __enter__(self) -> Self:
        self._scope = scope = request_scope.begin(self._request, self)
        self._outer = scope.writes
        scope.writes = self
        return self

    def __exit__(self, *_: object) -> None:
        self.takes_waits = False
        self._scope.writes = self._outer
        request_scope.end(self._scope, self)

    def catch_up(self) -> None:
        """On a slow host, wait for the writes of earlier requests, so that even a plain `get` shows them."""
        for node in self._nodes():
            Internals(node).lookups.catch_up_here(USUAL)

    async def acatch_up(self) -> None:
        """As `catch_up`, in an event loop."""
        for node in self._nodes():
            await await_(Internals(node).lookups.catch_up(USUAL))

    def take_over(self, node: Node[Any, Any], wait_s: float, to: Reach) -> bool:
        """Whether the end of the request will wait for `node`. If so, at least for `wait_s`, and for `to`."""
        if not (self.takes_waits and node in self._nodes()):
            return False
        self._wait_s = max(self._wait_s, wait_s)
        if to == "all":
            self._to = to
        return True

    def hold_s(self) -> float:
        """How long the last write may wait for the end of the request. The results of misses are less urgent."""
        if not self.takes_waits:
            return 0.0
        return TIMEOUTS.shared_frame_s if last_writes() == self._stamps else TIMEOUTS.held_write_s

    def are_new(self) -> bool:
        """Whether a node has written since the last wait. From now on, adapters wait by themselves."""
        self.takes_waits = False
        if last_writes() != self._stamps:
            return True
        send_writes(self._stamps)
        return False

    def wait(self) -> None:
        """Wait until the region has the writes that `are_new`."""
        for node in self._take_writers():
            Internals(node).waiting.wait_region(self._wait_s, self._to)

    async def await_(self) -> None:
        """As `wait`, in an event loop."""
        for node in self._take_writers():
            if event_loop() == "asyncio":
                await _await_together(node, self._wait_s, self._to)
            else:
                await Internals(node).waiting.await_region(self._wait_s, self._to)

    def _take_writers(self) -> list[Node[Any, Any]]:
        before, self._stamps = self._stamps, last_writes()
        writers = [node for node in self._nodes() if self._is_unconfirmed(node, before.get(node, 0))]
        send_writes(self._stamps.keys() - writers)
        return writers

    def _is_unconfirmed(self, node: Node[Any, Any], before: int) -> bool:
        """False if a call has already waited for the last write, as a log-in does."""
        stamp = self._stamps.get(node, 0)
        return stamp != before and (self._to != "region" or stamp != Internals(node).waiting.state.confirmed)


# The futures of the requests that have joined a wait which has yet to begin, by its loop, node, timeout and reach.
_joined: dict[tuple[object, ...], list[Any]] = {}


async def _await_together(node: Node[Any, Any], wait_s: float, to: Reach) -> None:
    """Let all requests that end in one iteration of the loop share one wait, which begins after their writes."""
    asyncio, internals = sys.modules["asyncio"], Internals(node)
    loop = asyncio.get_running_loop()
    group = loop, id(node), wait_s, to
    internals.hold_writes(TIMEOUTS.shared_frame_s)
    while (others := _joined.get(group)) is not None:
        others.append(outcome := loop.create_future())
        if await outcome:
            return
    others = _joined[group] = []
    has_waited = False  # if this request is cancelled, one of the others takes its place
    try:
        try:
            await asyncio.sleep(0)
        finally:
            del _joined[group]
        await internals.waiting.await_region(wait_s, to)
        has_waited = True
    finally:
        for outcome in others:
            if not outcome.done():
                outcome.set_result(has_waited)


def _of_request() -> Writes | None:
    scope = request_scope.current()
    return None if scope is None else scope.writes


def leave_to_request(node: Node[Any, Any], wait_s: float, to: Reach) -> bool:
    """Leave a wait for the region to the end of the caller's request. False if the caller must wait by itself."""
    return (writes := _of_request()) is not None and writes.take_over(node, wait_s, to)


def wait_at_once() -> None:
    """Stop postponing this request's waits for the region to its end, so that each further call waits by itself.

    A log-out needs that, because it checks after each confirmation whether another request has saved the session again.
    """
    if (writes := _of_request()) is not None:
        writes.takes_waits = False
