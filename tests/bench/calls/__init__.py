"""The cost of each call through each interface, beside the same call on a local Redis: `python -m tests.bench.calls`.

table         the calls
interfaces    what they are made on: for each interface, the object of crdtcache and that of Redis
by_hand       what a service writes itself for Redis, where no library has the call
worker        makes the calls of one row in a worker process
"""
