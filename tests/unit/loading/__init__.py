"""Tests of `crdtcache.loading`."""
