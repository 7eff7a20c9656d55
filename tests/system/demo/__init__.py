"""Tests of `crdtcache.demo` that need sockets or processes."""
