"""Tests of `crdtcache.native` that need sockets or processes."""
