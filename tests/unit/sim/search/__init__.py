"""Tests of `sim.search`."""
