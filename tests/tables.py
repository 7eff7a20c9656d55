"""The two implementations of the table, for tests that run on both."""

from functools import partial

import pytest

from crdtcache import native
from crdtcache.core.table import new_table
from crdtcache.core.table.budget import INDEX_BYTES
from crdtcache.core.table.python_table import PythonTable

#: The table that nodes choose, with the accounting of the Python table. It fits into a limit as that does.
same_size = staticmethod(partial(new_table, index_bytes=INDEX_BYTES))

POLICIES_IN_C = ["lru", "sieve"]

needs_native = pytest.mark.skipif(native.TABLE != "native", reason=native.describe())

on_both_tables = pytest.mark.parametrize(
    "new_table", [pytest.param(PythonTable, id="python"), pytest.param(new_table, id="native", marks=needs_native)]
)
