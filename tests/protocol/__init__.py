"""The rules of the protocol, on replicas that are joined in memory."""
