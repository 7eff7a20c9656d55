"""The evidence for a switch: whether crdtcache would answer as Redis does, and how often the site reads and writes.

Decision: the processes add up their counts in a hash in Redis. Counters in crdtcache would leave out the processes that
have failed to join the cluster, which are those that the operator must hear of.
"""

from __future__ import annotations

import logging
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

from crdtcache import ConfigError
from crdtcache.config.times_and_sizes import MISSING
from crdtcache.contrib.bridge.sides import NodeSide, RedisSide
from crdtcache.process.fork_hooks import in_children, rng
from crdtcache.process.wait import now

DEFAULT_SHARE: Final = 0.01
_SEND_S: Final = 1.0
_KEPT_S: Final = 7 * 86_400


@dataclass
class _Unsent:
    """This process's statistics that are not yet added to the totals in Redis.

    Threads update them without a lock, because a lost count hardly changes the reported ratios.
    """

    counts: Counter[str] = field(default_factory=Counter)
    due_s: float = 0.0
    # The exception classes that were logged already. Each is logged only once.
    logged: set[type] = field(default_factory=set)


# The unsent statistics of each cache. They are global, because Django makes a backend object for each thread and task.
_unsent: defaultdict[object, _Unsent] = defaultdict(_Unsent)
in_children(_unsent.clear)


def share_of(given: object, name: str) -> float:
    """Check the setting `name`, the share of the reads that is compared between both caches, and return it."""
    if not isinstance(given, int | float) or not 0 <= given <= 1:
        raise ConfigError(f"{name}={given!r}: the share of the reads to compare, from 0 to 1")
    return given


class Evidence:
    """The counts of one cache: "reads", "writes", "failed", and of the sample "equal", "missing" and "different"."""

    def __init__(self, redis: RedisSide, ours: NodeSide, share: float) -> None:
        self._redis, self._ours, self._share = redis, ours, share
        self._hash = f"crdtcache-bridge:{redis.prefix}"
        self._cache = redis.database(), redis.prefix

    def read(self, keys: Sequence[Any], name_of: Callable[[Any], str]) -> None:
        """Count the reads of `keys`, and compare a sample."""
        for key in keys:
            if rng.random() < self._share:
                self._compare(name_of(key))
        self.count("reads", len(keys))

    def count(self, what: str, number: int = 1, *, may_block: bool = True) -> None:
        """Add to a count. At most once a second, a call with `may_block` also sends all counts to Redis."""
        unsent = _unsent[self._cache]
        unsent.counts[what] += number
        if may_block and now() >= unsent.due_s:
            self.send()

    def failed(self, error: Exception) -> None:
        """Count an error that the site does not get to see, and log the first of its class."""
        self.count("failed")
        if error.__class__ not in (logged := _unsent[self._cache].logged):
            logged.add(error.__class__)
            logging.getLogger("crdtcache").warning("the caches of a bridge may differ after %r (logged once)", error)

    def send(self) -> None:
        """Add the counts of this process to the totals. If Redis fails, they are kept for the next time."""
        unsent = _unsent[self._cache]
        counts, unsent.counts, unsent.due_s = unsent.counts, Counter(), now() + _SEND_S
        try:
            batch = self._redis.client.pipeline(transaction=False)
            for what, number in list(counts.items()):
                batch.hincrby(self._hash, what, number)
            batch.expire(self._hash, _KEPT_S)
            batch.execute()
        except Exception:  # noqa: BLE001 - each client library has errors of its own
            unsent.counts.update(counts)

    def totals(self) -> Counter[str]:
        """The counts of all processes since the last `reset`."""
        return Counter({what.decode(): int(number) for what, number in self._redis.client.hgetall(self._hash).items()})

    def reset(self) -> None:
        """Begin the totals anew."""
        self._redis.client.delete(self._hash)

    def _compare(self, name: str) -> None:
        try:
            verdict = self._verdict(name)
            if verdict in ("missing", "different"):  # check again: a writer may have changed only Redis so far
                verdict = self._verdict(name)
        except Exception as error:  # noqa: BLE001 - a sample fails no request
            self.failed(error)
        else:
            self.count(verdict)

    def _verdict(self, name: str) -> str:
        theirs, ours = self._redis.value(self._redis.records([name])[0]), self._ours.value(name)
        if ours is MISSING:
            return "absent" if theirs is MISSING else "missing"
        if theirs is MISSING:
            return "different"
        # The values count as equal if the objects or their encodings match. Responses need the second test, because
        # they lose attributes when they are stored. Sets and pickles need the first, because equal ones may be encoded
        # differently.
        is_equal = same(theirs, ours) or self._ours.encoded(name, theirs) == self._ours.encoded(name, ours)
        return "equal" if is_equal else "different"


def same(one: Any, other: Any) -> bool:
    """Whether two objects have the same state. `==` compares models by their key, and responses by identity."""
    with suppress(RecursionError, TypeError):  # too deep, or an object that cannot be pickled
        return _same(one, other, {})
    return False


def _same(one: Any, other: Any, seen: dict[tuple[int, int], object]) -> bool:
    kind = type(one)
    if one is other or (id(one), id(other)) in seen:
        return True
    if kind is not type(other):
        return False
    if kind in (str, bytes, int, bool, float, set, frozenset):
        return bool(one == other)
    seen[id(one), id(other)] = one, other  # ends cycles; the references keep the ids from being used again
    if kind in (list, tuple):
        return len(one) == len(other) and all(_same(*pair, seen) for pair in zip(one, other, strict=True))
    if kind is dict:
        return one.keys() == other.keys() and all(_same(one[key], other[key], seen) for key in one)
    return _same(one.__reduce_ex__(4), other.__reduce_ex__(4), seen)
