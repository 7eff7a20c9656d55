"""Every public call in every state of a worker whose replica is away."""
