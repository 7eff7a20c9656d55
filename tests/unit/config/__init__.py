"""Tests of `crdtcache.config`."""
