"""Tests of `crdtcache.cache` that need sockets or processes."""
