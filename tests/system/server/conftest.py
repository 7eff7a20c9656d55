"""Fixtures of the tests of the ports."""

import pytest

from crdtcache.core.map import large_values


@pytest.fixture
def former_values_stay(monkeypatch):
    """A replaced value is visible for a second while its successor travels. A busy machine may stall for longer."""
    monkeypatch.setattr(large_values, "_FORMER_MS", 60_000)
    monkeypatch.setattr(large_values, "_OUTDATED_MS", 60_000)
