"""The state that all calls of a node share. `node_state` has the one way to change it."""
