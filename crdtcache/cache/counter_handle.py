"""One counter of a cache as an object, for code that counts the same thing again and again."""

import threading
from typing import Any, Protocol

from crdtcache.config.times_and_sizes import Default, Seconds
from crdtcache.process.fork_hooks import free, in_children

# Makes the read and the subtraction in `Counter.take` atomic, so that two threads do not both get the same count.
_taking = threading.RLock()
in_children(lambda: free(_taking))


class _Counting(Protocol):
    """The calls that a `Counter` needs from the node or namespace that holds it."""

    def get(self, key: Any, default: Any) -> Any: ...
    def incr(self, key: Any, delta: int, ttl: Any) -> int: ...
    def decr(self, key: Any, delta: int, ttl: Any) -> int: ...
    def delete(self, key: Any) -> bool: ...


class Counter:
    """A counter to which all nodes add. `Node.counter` makes it, and `Node.incr` says how it counts.

    >>> jobs = cache.counter("jobs")
    >>> jobs.incr(3), jobs.decr(), jobs.value
    (3, 2, 2)
    """

    __slots__ = ("_cache", "_ttl", "key")

    def __init__(self, cache: _Counting, key: Any, ttl: Seconds | Default | None) -> None:
        self.key = key
        self._cache = cache
        self._ttl = ttl

    @property
    def value(self) -> int:
        """The sum of all increments that have arrived here; 0 if nothing was counted yet."""
        return int(self._cache.get(self.key, 0))

    def incr(self, delta: int = 1) -> int:
        """Add `delta` and return the new value."""
        return self._cache.incr(self.key, delta, self._ttl)

    def decr(self, delta: int = 1) -> int:
        """Subtract `delta` and return the new value."""
        return self._cache.decr(self.key, delta, self._ttl)

    def take(self) -> int:
        """Subtract the count that has arrived here, and return it. Increments on their way stay for the next call.

        So the results of all calls add up to all increments, as when a job moves them to a database. If two nodes take
        the same count at once, the counter turns negative, and a later call returns that as a correction.

        >>> views = cache.counter("views")
        >>> views.incr(3), views.take(), views.take()
        (3, 3, 0)
        """
        with _taking:
            count = self.value
            if count:
                self.decr(count)
            return count

    def reset(self) -> None:
        """Begin again at 0, on all nodes. Increments that a node made before it heard of the reset do not count."""
        self._cache.delete(self.key)

    def __repr__(self) -> str:
        return f"<Counter {self.key!r} {self.value}>"
