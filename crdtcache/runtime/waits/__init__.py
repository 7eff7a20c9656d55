"""The waits of a replica for other nodes: readiness, acks, the election of an `add`, and a repair."""
