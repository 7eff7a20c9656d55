"""These tests run on both backends."""

from tests.backends import backend, pytest_generate_tests  # noqa: F401
