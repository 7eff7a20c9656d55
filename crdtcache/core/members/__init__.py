"""The other nodes: their identity, their clocks, and whether they are alive.

`redial` decides when a node reconnects to a peer, and `crdtcache.network` carries that out.
"""
