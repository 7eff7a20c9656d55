"""What several adapters need. `internals` is their only access to the private parts of a node."""
