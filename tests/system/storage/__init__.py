"""Tests of `crdtcache.storage` that need sockets or processes."""
