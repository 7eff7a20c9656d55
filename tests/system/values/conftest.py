"""Each test of this folder leaves no class registered."""

from tests.unit.values.conftest import registered  # noqa: F401 - a fixture
