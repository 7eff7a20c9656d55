"""Chooses the table of this process: the native one where the extension is built and wanted, else that in Python."""

from __future__ import annotations

from typing import Any

from crdtcache.core.table.python_table import PythonTable
from crdtcache.core.table.table import Table
from crdtcache.native import TABLE

if TABLE == "native":
    from crdtcache.core.table.native import IS_SIEVE, NativeTable

__all__ = ["new_table"]


def new_table(maxsize: int | None, max_bytes: int | None, policy: str = "lru", **options: Any) -> Table:
    """A `NewTable`. A policy that exists only in Python gets the Python table."""
    kind = NativeTable if TABLE == "native" and policy in IS_SIEVE else PythonTable
    return kind(maxsize, max_bytes, policy, **options)
