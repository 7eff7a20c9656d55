"""Tests of `crdtcache.demo`."""
