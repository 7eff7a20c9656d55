"""Ports that stay free while a test does not listen on them: before a server starts, and while a node restarts.

A port that the system has picked for `bind(0)` goes back to its pool, and a test in another process may get it next.
These lie below that pool, and each process has a block of its own.
"""

import atexit
import itertools
import random
import socket
from collections.abc import Iterator
from contextlib import suppress
from functools import cache

_BLOCK = 400
_POOL = 32_768  # Linux picks from here on, macOS and Windows from 49152
# A URL without hosts has a port from 27100 to 27999.
_FIRSTS = [first for first in range(10_000, _POOL - _BLOCK, _BLOCK) if not 27_100 - _BLOCK < first < 28_000]


def free_port() -> int:
    """A TCP port on which nothing listens, and which no other process of the tests will take."""
    for port in itertools.islice(_own_ports(), _BLOCK):
        with suppress(OSError), socket.socket() as probe:
            probe.bind(("127.0.0.1", port))
            return port
    raise OSError("all ports of this process's block are in use")


@cache
def _own_ports() -> Iterator[int]:
    """A block belongs to the process that holds its first port for UDP."""
    claim = socket.socket(type=socket.SOCK_DGRAM)
    atexit.register(claim.close)
    for first in random.SystemRandom().sample(_FIRSTS, len(_FIRSTS)):
        with suppress(OSError):
            claim.bind(("127.0.0.1", first))
            return itertools.cycle(range(first, first + _BLOCK))
    raise OSError("all blocks of ports are taken")
