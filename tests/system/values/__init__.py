"""Tests of `crdtcache.values` that need sockets or processes."""
