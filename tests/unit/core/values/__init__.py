"""Tests of `crdtcache.core.exchange`."""
