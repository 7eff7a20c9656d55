"""Tests of `crdtcache.core.map`."""
