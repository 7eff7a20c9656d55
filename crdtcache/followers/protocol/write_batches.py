"""Makes bulk writes cheap: a worker's consecutive `set`s travel to its replica as one request, a column for each field.

A BATCH request means exactly what the WRITE requests in it would mean, and counts as that many. Builtins check a whole
column in a fraction of the time of a loop. Rule: "write" (N2).

Decision: writes are merged when they are sent, and the queue keeps each by itself. So single `set`s in a loop become
batches too, and a write can still be sent again to the next upstream.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from operator import lt
from typing import Any, Final

from crdtcache.core.entry import Packed
from crdtcache.core.follower_relay import WriteBatch
from crdtcache.core.map.entry_columns import plain_entries
from crdtcache.followers.protocol.messages import (
    BATCH,
    WRITE,
    Broken,
    check_numbers,
    checked_key,
    checked_value,
    portable_value,
)
from crdtcache.tuning import LONGEST_KEY

LEAST_BATCH: Final = 4
"""Fewer writes are quicker one by one."""


def batch_request(batch: WriteBatch, uncached: bytes) -> Sequence[object]:
    """The BATCH request. `uncached` has a byte for each write: 1 if the follower does not cache its key."""
    values: Sequence[object]
    _, _, _, _, expiries, _, _, values = zip(*batch.entries, strict=True)
    if Packed in map(type, values):
        values = list(map(portable_value, values))
    return BATCH, batch.origin, batch.lo, batch.stamps, batch.keys, expiries, values, uncached


def checked_batch(request: Any) -> tuple[WriteBatch, bytes]:
    """The arguments of `batch_request`, if all are valid. Otherwise raise `Broken`."""
    _, origin, lo, stamps, keys, expiries, values, uncached = request[:8]
    columns = (stamps, keys, expiries, values)
    if {*map(type, columns)} != {tuple} or type(uncached) is not bytes or {*map(len, columns)} != {len(uncached)}:
        raise Broken("the columns of a batch are malformed")
    check_numbers(origin, bits=64)
    check_numbers(lo)
    _check_column(stamps, bits=63)
    _check_column(expiries, bits=54)
    if not (origin and all(map(lt, (lo, *stamps), stamps))):
        raise Broken("the versions of a batch are malformed")
    if {*map(type, keys)} != {str} or 4 * max(map(len, keys)) >= LONGEST_KEY:
        keys = map(checked_key, keys)
    if not {*map(type, values)} <= {str, bytes, Packed}:
        values = list(map(checked_value, values))
    return WriteBatch(origin, lo, stamps, list(keys), plain_entries(origin, stamps, expiries, values)), uncached


def _check_column(numbers: Sequence[int], bits: int) -> None:
    if {*map(type, numbers)} != {int}:
        raise Broken("a number is malformed")
    check_numbers(min(numbers), max(numbers), bits=bits)


def single_requests(batch: WriteBatch, uncached: bytes) -> Iterator[Sequence[object]]:
    """The WRITE requests that a batch stands for."""
    lo = batch.lo
    for stamp, key, entry, is_uncached in zip(batch.stamps, batch.keys, batch.entries, uncached, strict=True):
        yield WRITE, batch.origin, lo, stamp, key, entry, bool(is_uncached)
        lo = stamp
