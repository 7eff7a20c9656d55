"""Tests of `crdtcache.runtime`."""
