"""Tests of `crdtcache.usage`."""
