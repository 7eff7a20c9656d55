"""Tests of `crdtcache.core.value_transfer`."""
