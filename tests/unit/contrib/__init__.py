"""Tests of `crdtcache.contrib` that need no framework and no socket."""
