"""Tests of `crdtcache.npm` that need sockets or processes."""
