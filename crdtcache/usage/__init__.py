"""Statistics by cached function and key prefix: the memory that each takes, and its hits, misses and writes."""
