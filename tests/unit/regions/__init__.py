"""Tests of `crdtcache.cluster`."""
