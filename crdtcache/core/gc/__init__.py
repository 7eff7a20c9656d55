"""Garbage collection of tombstones, of the keys of evicted values, and of the origins of ended processes."""
