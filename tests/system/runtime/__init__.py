"""Tests of `crdtcache.runtime` that need sockets or processes."""
