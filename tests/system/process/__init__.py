"""Tests of `crdtcache.process` that need sockets or processes."""
