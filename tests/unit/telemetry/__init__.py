"""Tests of `crdtcache.telemetry.usage`."""
