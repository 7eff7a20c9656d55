"""Tests of `crdtcache.core`."""
