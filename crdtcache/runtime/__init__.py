"""The lifecycle of a node: start, close and fork, and the change between the roles of replica and follower."""
