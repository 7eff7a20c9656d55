"""For frameworks without a start hook: a node starts at its first use, which waits for the entries of the peers.

Django and Flask-Caching create their cache when a request first needs it. A node that has just started is empty, so
that request would find no session, and a user who is logged in would be logged out by each restart of a worker.
"""

from __future__ import annotations

import logging
import os
import sys
import time
import traceback
from collections.abc import Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from math import inf
from typing import Any
from weakref import WeakValueDictionary

from crdtcache import JoinRefused, Node
from crdtcache.config.times_and_sizes import MISSING
from crdtcache.contrib.locations import Location, inherited, moved
from crdtcache.node import assembly_of
from crdtcache.process.event_loops import event_loop
from crdtcache.process.fork_hooks import noticed_pid, same_process
from crdtcache.process.wait import await_until
from crdtcache.values.pickled import sealed

__all__ = ["FirstUse", "adapted_nodes", "given", "shared"]

_FETCH_S = 3.0  # the longest that a request waits for an evicted value, or for the next replica of the host
_SESSION_S = 20.0  # the same for a session; below the 30 s after which gunicorn kills a worker

_adapted: WeakValueDictionary[int, Node[str, Any]] = WeakValueDictionary()


class FirstUse:
    """Starts `node` when it is first used; calls then wait until it is ready, `timeout` seconds at most.

    The time counts from the first use in this process, for all threads together. If no peer answers, the node works
    alone from then on. If its peers refuse it, that is logged as an error; in `wsgi.py` it raises `JoinRefused`.

        first_use = FirstUse(Node.from_env(), timeout=10)
        first_use.node().get("session:42")
    """

    def __init__(self, node: Node[str, Any], timeout: float) -> None:
        self._node = node
        self._is_behind = assembly_of(node).waiting.is_behind
        _adapted[id(node)] = node
        assembly_of(node).roles.adapted = True
        self._timeout = timeout
        self._end: float | None = None  # monotonic s
        self._begun = self._over = False
        self._process = os.getpid()

    def node(self) -> Node[str, Any]:
        """The node, started. Waits, except in an event loop: there, `await aready()` first."""
        if not self._over or self._process != os.getpid():
            self._begin()
            self._node.start()
            if event_loop() is None:
                with _refusal_logged():
                    self._node.wait_ready(self._left())
                self._over = True
        return self._node

    def lazy(self) -> Node[str, Any]:
        """The node. If no process has used it yet, it starts and waits at its first lookup or write, not now.

        So a decorator at the top of a module opens no port in `manage.py check`.
        """
        if self._begun or self._node.running:
            return self.node()
        assembly_of(self._node).lifecycle.start_later(self.node)
        return self._node

    async def aready(self) -> None:
        """Start the node and wait, in an event loop."""
        if not self._over or self._process != os.getpid():
            self._begin()
            if not self._node.running:  # the first start in a process imports trio, which is no work for a loop
                with ThreadPoolExecutor(1, "crdtcache start") as aside:
                    starting = aside.submit(self._node.start)
                    await await_until(starting.done, inf)
                starting.result()
            with _refusal_logged():
                await self._node.aready(self._left())
            self._over = True

    def renew(self) -> None:
        """Another app will use the node. If the former app has closed it, the next use starts it again."""
        if not self._node.running:
            self._end, self._over = None, False

    def fetch(self, key: str, default: object) -> Any:
        """The value, or `default`. An evicted value is read from the disk, or from another node of this region.

        Another region is not asked: the application's own source is probably quicker.
        """
        node = self._node if self._over and same_process[0] and self._process == noticed_pid[0] else self.node()
        left_s = (
            assembly_of(node).waiting.catch_up(_FETCH_S) if self._is_behind() and event_loop() is None else _FETCH_S
        )
        value = node.get(key, MISSING)
        if value is not MISSING:
            return value
        return (
            assembly_of(node).waiting.fetch_missing(key, default, left_s, far_s=0) if event_loop() is None else default
        )

    def fetch_session(self, key: str, default: object) -> Any:
        """As `fetch`, for a key whose miss logs a user out. So other regions are asked, too.

        Raises TimeoutError if the replica does not answer.
        """
        waiting = assembly_of(self.node()).waiting
        return waiting.fetch_missing(key, default, _SESSION_S if waiting.can_wait() else 0, strict=True)

    async def afetch_session(self, key: str, default: object) -> Any:
        """As `fetch_session`, in an event loop."""
        await self.aready()
        return await assembly_of(self._node).waiting.afetch_missing(key, default, _SESSION_S, strict=True)

    def request(self, keys: Iterable[str]) -> None:
        """Begin to fetch the evicted values of `keys`, so that a `fetch` of each waits for one answer in all."""
        node = self.node()
        with sealed():  # or each pickle would be loaded twice
            missing = [key for key in keys if key not in node]
        for key in missing:
            assembly_of(node).loads.begin_fetch(key, 0)

    async def afetch(self, key: str, default: object) -> Any:
        """As `fetch`, in an event loop."""
        await self.aready()
        waiting = assembly_of(self._node).waiting
        left_s = await waiting.acatch_up(_FETCH_S) if self._is_behind() else _FETCH_S
        value = self._node.get(key, MISSING)
        return await waiting.afetch_missing(key, default, left_s, far_s=0) if value is MISSING else value

    def _begin(self) -> None:
        """A forked process waits anew: its parent may have used the cache, as with `gunicorn --preload`."""
        self._begun = True
        if self._process != os.getpid():
            self._process, self._end, self._over = os.getpid(), None, False

    def _left(self) -> float:
        now = time.monotonic()
        if self._end is None:
            self._end = now + self._timeout
        return max(0.0, self._end - now)


@contextmanager
def _refusal_logged() -> Iterator[None]:
    """Let `JoinRefused` fail a deploy, but no request: a site without its cache is better than none."""
    try:
        yield
    except JoinRefused as refusal:
        frames = (frame for frame, _ in traceback.walk_stack(sys._getframe()) if frame.f_code.co_name == "<module>")  # noqa: SLF001
        if any(frame.f_globals.get("__name__", "").rpartition(".")[2] == "wsgi" for frame in frames):
            raise
        text = "this process serves from a cache of its own, and its writes and deletes reach no other: %s"
        logging.getLogger("crdtcache").error(text, refusal)  # noqa: TRY400 - the traceback tells nothing


def adapted_nodes() -> list[Node[str, Any]]:
    """The nodes behind the adapters of this process. Other threads may add one meanwhile."""
    return [node for reference in _adapted.valuerefs() if (node := reference()) is not None]


_shared: dict[str, FirstUse] = {}  # by URL and options


def given(node: Node[str, Any], url: str | None, options: Mapping[str, Any], timeout: float) -> FirstUse:
    """A node that the application has made. Its settings are final, so a URL or options beside it get a warning."""
    unused = ["the URL"] * bool(url) + [f"{name}=" for name in options]
    if unused:
        text = "a cache with node= ignores %s: give the settings to that Node"
        logging.getLogger("crdtcache").warning(text, ", ".join(unused))
    return FirstUse(node, timeout)


def shared(url: str | None, options: Mapping[str, Any], timeout: float, beside: Sequence[Location] = ()) -> FirstUse:
    """The node with these settings, one for the whole process. Without a URL, it has the CRDTCACHE_ variables.

    Django makes a backend for each thread, and test suites make an app for each test. `beside`: the locations of
    all caches of the application, in their order.
    """
    name = repr((url, sorted(options.items())))
    if name not in _shared:
        arguments = {**inherited((url, options), beside), **options, **moved((url, options), beside)}
        made = Node.from_url(url, **arguments) if url else Node.from_env(**arguments)
        first_use = FirstUse(made, timeout)
        assembly_of(made).roles.adapted = arguments.get("one_copy_per_host") is not False
        _shared.setdefault(name, first_use)
    return _shared[name]
