"""Hides from a node's calls whether it has all keys (a replica) or caches some of another's (a follower).

`backend` is the interface to its own entries, `upstream_lookups` to those of its replica, and `cluster_view` to its
cluster.
"""
