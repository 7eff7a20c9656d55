"""Tests of `crdtcache.values`."""
