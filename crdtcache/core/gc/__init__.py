"""Garbage collection of tombstones, and of the origins of ended processes."""
