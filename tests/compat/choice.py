"""Which releases CI runs as real processes."""

import pytest


def newest_in_ci(*releases: str) -> list:
    """Parameters of which CI runs the newest. Its simulations and data folders also cover the older ones."""
    *older, newest = releases
    return [*(pytest.param(release, marks=pytest.mark.long) for release in older), newest]
