"""Answers a node's questions about its cluster, in the way that its role requires.

replica_view         the answers of a replica
replica_conditions   its warnings about partitions and memory
link_conditions      its warnings about bad links
follower_view        those of a follower, which asks the `replica_view` of its upstream
at_upstream          how a follower gets the entries that it has not cached
"""
