"""Tests of `crdtcache.config` that need sockets or processes."""
