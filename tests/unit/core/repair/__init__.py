"""Tests of `crdtcache.core.repair`."""
