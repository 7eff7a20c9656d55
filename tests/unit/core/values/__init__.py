"""Tests of `crdtcache.core.values`."""
