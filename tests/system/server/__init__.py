"""Tests of `crdtcache.server` that need sockets or processes."""
