"""Tests of `crdtcache.cache`."""
