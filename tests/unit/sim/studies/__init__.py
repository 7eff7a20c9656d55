"""Tests of `sim.studies`."""
