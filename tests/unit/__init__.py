"""Tests of single modules. The folders mirror `crdtcache/` and `sim/`."""
