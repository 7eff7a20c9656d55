"""Tests of `crdtcache.admin`."""
