"""The writes of a pipeline or of MSET, straight into the native table, under a permit of `core.batched_writes`.

The native `set` of a node cannot serve here: it works only while the lock is free, and commands run under the lock.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import islice
from typing import Final

from crdtcache.core.batched_writes import Batch, Permit
from crdtcache.core.clock import Reading
from crdtcache.core.entry import LIVE, ORIGIN, STATE, Key, Value
from crdtcache.core.replica import Replica
from crdtcache.core.table.python_table import PythonTable

_FEWEST: Final = 16  # writes that pay for a permit and a batch
_MOST: Final = 256  # before room is made


def write_all(replica: Replica, writes: Mapping[Key, tuple[Value, int]], reading: Reading) -> bool:
    """Write each value with its expiry, in order. False if they need `Operations.write`; then none is made."""
    if len(writes) < _FEWEST or replica.operations.listening or isinstance(replica.table, PythonTable):
        return False
    permit = replica.batches.permit(evicts=False)
    if any(keys and not keys.keys().isdisjoint(writes) for keys in (permit.counters, permit.watched)):
        return False
    rest = iter(writes.items())
    while some := list(islice(rest, _MOST)):
        _write(replica, permit._replace(last=replica.report.last_stamp), some, reading.wall_ms)
        replica.batches.keep(reading)
    return True


def _write(replica: Replica, permit: Permit, writes: list[tuple[Key, tuple[Value, int]]], wall_ms: int) -> None:
    get, replace, origin = replica.table.entries.get, replica.table.replace, permit.origin
    first = max((permit.last | (permit.step - 1)) + 1, wall_ms << permit.shift)
    keys = [key for key, _ in writes]
    olds = list(map(get, keys))
    stamps = list(range(first, first + permit.step * len(keys), permit.step))
    try:
        for (key, (value, expires)), stamp, old in zip(writes, stamps, olds, strict=True):
            replace(key, (stamp, origin, stamp, origin, expires, stamp, LIVE, value), old)
    except BaseException:  # no memory, or a signal handler: account for the writes that were made
        made = sum(get(key) != old for key, old in zip(keys, olds, strict=True))
        del keys[made:], olds[made:], stamps[made:]
        raise
    finally:
        noted = {key: old for key, old in zip(keys, olds, strict=True) if old and (old[ORIGIN] != origin or old[STATE])}
        if keys:
            replica.batches.flush(Batch(stamps, keys, [*noted], [*noted.values()], [], []))
