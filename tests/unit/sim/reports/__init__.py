"""Tests of `sim.reports`."""
