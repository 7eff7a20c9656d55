"""Each test of this folder leaves no class registered."""

from __future__ import annotations

import pytest

from crdtcache.values import registry


@pytest.fixture(autouse=True)
def registered():
    tables = (registry._named, registry.WRITERS)
    before = [dict(table) for table in tables]
    yield
    for table, former in zip(tables, before, strict=True):
        table.clear()
        table.update(former)
    registry._writer_of_family.cache_clear()
