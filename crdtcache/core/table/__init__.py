"""The entries of one process in memory, as a data structure. It knows no peer, context or tombstone rule."""
