"""Which releases CI runs as real processes."""

from __future__ import annotations

import pytest


def ends_in_ci(*releases: str) -> list:
    """Parameters of which CI runs the oldest and the newest. Its simulations and data folders cover those between."""
    oldest, *between, newest = releases
    return [oldest, *(pytest.param(release, marks=pytest.mark.long) for release in between), newest]
