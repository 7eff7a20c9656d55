"""Tests of `crdtcache.testing` that need sockets or processes."""
