"""Tests of `crdtcache.core.members`."""
