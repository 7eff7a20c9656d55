"""Tests of `sim.engine`."""
