"""The whole product: real processes, sockets, databases and frameworks."""
