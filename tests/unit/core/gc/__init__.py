"""Tests of `crdtcache.core.gc`."""
