"""Tests of `crdtcache.cli`."""
