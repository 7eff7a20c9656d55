"""Tests of `crdtcache.testing`."""
