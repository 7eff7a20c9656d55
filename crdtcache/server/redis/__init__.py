"""The Redis port: the keys for clients that speak RESP, with the replies and errors of Redis."""
