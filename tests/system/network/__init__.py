"""Tests of `crdtcache.network` that need sockets or processes."""
