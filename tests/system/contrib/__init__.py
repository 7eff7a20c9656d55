"""Tests of `crdtcache.contrib`. Those with real servers are in `tests/system/frameworks`."""
