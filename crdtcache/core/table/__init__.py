"""Stores the entries of one process in memory, and finds them by key, by use, by expiry and by prefix.

It knows no peer, context or tombstone rule.

    table                  the interface; start here
    python_table, native   its two implementations, in Python and in C
    lru, sieve             the policies that choose a value to evict
    pins, sessions         the values that eviction passes over
    budget                 counts the memory against the limits
    expiry_wheel           finds the expired keys
    prefixes               finds the keys of a namespace
    buckets                sets of keys, for the last two
    merkle_digest          the checksums by which replicas compare their maps
"""

from typing import Any

from crdtcache.core.table.python_table import PythonTable
from crdtcache.core.table.table import Table
from crdtcache.native import TABLE

if TABLE == "native":
    from crdtcache.core.table.native import IS_SIEVE, NativeTable


def new_table(maxsize: int | None, max_bytes: int | None, policy: str = "lru", **options: Any) -> Table:
    """Make an empty table: the native one if the C extension is in use and has `policy`, else the Python one."""
    kind = NativeTable if TABLE == "native" and policy in IS_SIEVE else PythonTable
    return kind(maxsize, max_bytes, policy, **options)
