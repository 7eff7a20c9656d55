"""The package of release 0.2.0, unpacked once."""

from __future__ import annotations

from pathlib import Path

import pytest

from sim.engine.releases import NoHistory, archive


@pytest.fixture(scope="session")
def released(tmp_path_factory) -> Path:
    """The folder that holds the released `crdtcache`. Skips the test in a checkout without the history."""
    folder = tmp_path_factory.mktemp("released")
    try:
        archive("0.2.0").extractall(folder)
    except NoHistory as error:
        pytest.skip(str(error))
    return folder
