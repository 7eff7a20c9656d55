"""What the calls see of the node's role: its own entries, those of its upstream, and its cluster."""
