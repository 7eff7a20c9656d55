"""The other nodes of the cluster, as this node sees them: status, acks, repair, and waiting."""
