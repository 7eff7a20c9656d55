"""Followers: near caches of one replica. `protocol` has their rules, and this folder their sockets and processes."""
