"""Each test of this folder leaves no class registered."""

import pytest

from crdtcache.values import format as values
from crdtcache.values import registry


@pytest.fixture(autouse=True)
def registered():
    tables = (registry._named, registry.WRITERS, registry._learned)
    before = [dict(table) for table in tables]
    yield
    for table, former in zip(tables, before, strict=True):
        table.clear()
        table.update(former)
    registry._forget_shapes()
    registry._writer_of_family.cache_clear()


@pytest.fixture(params=["native", "python"])
def each_encoder(request, monkeypatch):
    """Runs a test of `encode` and `decode` with the code of each table."""
    if request.param == "python":
        monkeypatch.setattr(values, "native", None)
    elif values.native is None:
        pytest.skip("needs the extension")
