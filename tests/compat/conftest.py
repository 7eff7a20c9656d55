"""The packages of the releases, each unpacked once."""

from __future__ import annotations

from pathlib import Path

import pytest

from sim.engine.releases import RELEASES, NoHistory, archive
from tests.compat.choice import newest_in_ci


def unpacked(release: str, tmp_path_factory) -> Path:
    """The folder that holds the `crdtcache` of `release`. Skips the test in a checkout without the history."""
    folder = tmp_path_factory.getbasetemp() / f"release-{release}"
    try:
        if not folder.exists():
            archive(release).extractall(folder)
    except NoHistory as error:
        pytest.skip(str(error))
    return folder


@pytest.fixture(scope="session")
def released(tmp_path_factory) -> Path:
    """Release 0.2.0, for tests of what only it does."""
    return unpacked("0.2.0", tmp_path_factory)


@pytest.fixture(params=newest_in_ci(*RELEASES))
def each_release(request, tmp_path_factory) -> Path:
    return unpacked(request.param, tmp_path_factory)
