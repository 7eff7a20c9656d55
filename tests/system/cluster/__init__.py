"""Tests of `crdtcache.cluster` that need sockets or processes."""
