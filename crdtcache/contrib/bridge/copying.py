"""Makes one cache of a bridge equal to the other while the site runs. Each function yields the outcomes of a batch."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final

from crdtcache import CrdtCacheError
from crdtcache.config.times_and_sizes import MISSING
from crdtcache.contrib.bridge.both import Both
from crdtcache.contrib.bridge.sides import Record
from crdtcache.process.timeouts import TIMEOUTS

_BATCH: Final = 100
_BACK_BATCH: Final = 2_000
_WAIT_S: Final = 30.0


class CopyFailed(CrdtCacheError):
    """The copy cannot begin, or is incomplete. It may be run again."""


def check(caches: Sequence[Both], *, back: bool) -> None:
    """Raise `CopyFailed` if a copy would reach no process of the site, or would overwrite the cache in use."""
    for both in caches:
        if both.reads_redis and back:
            raise CopyFailed("--back would overwrite Redis, which these settings read")
        if not both.reads_redis and not back:
            raise CopyFailed("the copy would overwrite crdtcache, which these settings read; --back copies to Redis")
        if back and not both.redis.prefix:
            raise CopyFailed("--back needs keys with a common prefix, or it might delete those of other programs")
        node = both.ours.node
        if any(other.ours.node is node and other.redis.database() != both.redis.database() for other in caches):
            raise CopyFailed("two Redis databases move into one cluster, where their keys would mix: name two clusters")
        if not node.wait_ready(_WAIT_S):
            raise CopyFailed("this process has not got the entries of the cluster: are its peers up?")
        _confirm(both)


def _confirm(both: Both) -> None:
    """Wait until all other nodes have the copied values, which would be lost if this process evicted them or ended."""
    result = both.ours.node.wait_replicated(to="all", timeout=_WAIT_S)
    if not result.ok:
        raise CopyFailed(f"the cluster has not confirmed the copy: {result.why}")
    if not result.acked:
        raise CopyFailed("this process has no peers: run it while the site is up, with the site's CRDTCACHE_ variables")


def prune(both: Both, names: Sequence[str]) -> Iterator[Counter[str]]:
    """Delete the keys that Redis no longer has: a process without a bridge has deleted them there."""
    for some in _batches(names, _BATCH):
        gone = [name for name, record in zip(some, both.redis.records(some), strict=True) if not record.data]
        for name in gone:
            both.ours.delete(name)
        yield Counter(kept=len(some) - len(gone), deleted=len(gone))
    _confirm(both)


def copy(both: Both, names: Sequence[str]) -> Iterator[Counter[str]]:
    """Copy these keys from Redis."""
    for some in _batches(names, _BATCH):
        outcomes = both.load(some)
        _confirm(both)
        yield outcomes


def copy_back(both: Both, names: Sequence[str]) -> Iterator[Counter[str]]:
    """Give these keys of Redis the values that they have in crdtcache, or delete them.

    Changes that the site makes meanwhile must win. So each batch is read from Redis, and a pause lets the changes that
    Redis already has reach crdtcache too. Then each key is replaced only if Redis still has the bytes that were read.
    That test misses a delete of a key that Redis lacked, so such keys are checked again after a second pause.
    """
    for some in _batches(names, _BACK_BATCH):
        outcomes: Counter[str] = Counter()
        created: dict[str, Record] = {}
        before = both.redis.records(some)
        time.sleep(TIMEOUTS.bridge_lag_s)
        for name, old in zip(some, before, strict=True):
            if old.data and both.redis.value(old) is MISSING:
                outcomes["unreadable"] += 1
                continue
            value, ttl = both.ours.value_and_ttl(name)
            new = Record() if value is MISSING else Record(both.redis.encoded(value), ttl)
            if not both.redis.replace(name, old, new):
                outcomes["changed meanwhile"] += 1
                continue
            outcomes["copied" if new.data else "deleted"] += 1
            if not old.data:
                created[name] = new
        time.sleep(TIMEOUTS.bridge_lag_s if created else 0)
        for name, record in created.items():
            if not both.ours.has(name):
                both.redis.replace(name, record, Record())
        yield outcomes


def _batches(names: Sequence[str], size: int) -> Iterator[Sequence[str]]:
    return (names[start : start + size] for start in range(0, len(names), size))
