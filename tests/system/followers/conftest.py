"""The folder by which processes know that they are of one host, and more time for answers."""

import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from crdtcache.timeouts import TIMEOUTS
from tests.system.followers.support import eventually, replicas_in


@pytest.fixture
def host() -> Iterator[Path]:
    """A folder with a short name, because the path of a Unix socket has about a hundred characters at most."""
    with tempfile.TemporaryDirectory() as folder:
        yield Path(folder)
        eventually(lambda: not replicas_in(Path(folder)))  # each ends by itself after its workers


@pytest.fixture
def long_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    """On a busy machine, an answer may take more than a second. That would be a miss, or an election passed over."""
    monkeypatch.setattr(TIMEOUTS, "upstream_ns", 8 * 10**9)
    monkeypatch.setattr(TIMEOUTS, "election_s", 8.0)
