"""For tests that evict a value and count on its absence. A second copy that is still on its way would bring it back."""

from dataclasses import replace

from crdtcache.testing.local_cluster import _QUICK

__all__ = ["UNCOMPARED"]

UNCOMPARED = replace(_QUICK, compare_ms=3_600_000, compare_remote_ms=3_600_000)
"""The tuning of a `LocalCluster` without comparisons. One that begins while a write travels offers its value again."""
