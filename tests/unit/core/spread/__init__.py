"""Tests of `crdtcache.core.spread`."""
