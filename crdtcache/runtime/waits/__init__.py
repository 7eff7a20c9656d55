"""The waits of a replica for other nodes.

wait_ready          until it may take traffic
wait_replicated     until other nodes have its writes
confirmed_add       until an `add` or a lock has one winner in the region
repair_on_request   until `Node.repair` has compared the maps
"""
