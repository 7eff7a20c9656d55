"""Tests of the README and the manual in `docs/`."""
