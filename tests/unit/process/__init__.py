"""Tests of `crdtcache.process`."""
