"""Gives the test the node inside a replica process, which no public call can make evict a chosen key."""

import threading
from contextlib import suppress
from functools import partial
from multiprocessing.connection import Client, Listener
from pathlib import Path

from crdtcache.cli import replica
from crdtcache.followers import spawn_replica
from tests.model.clock import SharedClock
from tests.model.timeouts import stretch_timeouts

_BOOT = spawn_replica._BOOT


class RemoteNode:
    """The node of the next replica process that a worker starts. It has the methods of `Node`."""

    def __init__(self, clock: SharedClock) -> None:
        self._listener = Listener(str(clock.file.with_name("replica.sock")))
        self._connection = None
        *prelude, main = _BOOT.splitlines()
        hook = f"from {__name__} import attach; attach({self._listener.address!r}, {str(clock.file)!r})"
        spawn_replica._BOOT = "\n".join([*prelude, hook, main])

    def __getattr__(self, name: str):
        return partial(self._call, name)

    def _call(self, name: str, *args, **options):
        self._connection = self._connection or self._listener.accept()
        self._connection.send((name, args, options))
        return self._connection.recv()

    def close(self) -> None:
        """Wait until the process has ended, which it does after its last worker."""
        self._listener.close()
        if self._connection is not None:
            with self._connection:
                assert self._connection.poll(60), "the replica process has not ended"


def attach(address: str, clock_file: str) -> None:
    """In the replica process: take the clock and the timeouts of the test, and make the calls from `address`."""
    SharedClock(Path(clock_file))
    stretch_timeouts()

    def serve(node) -> None:
        with Client(address) as connection, suppress(EOFError):
            while True:
                name, args, options = connection.recv()
                connection.send(getattr(node, name)(*args, **options))

    class Attached(replica.ReplicaProcess):
        async def run(self) -> None:
            threading.Thread(target=serve, args=[self._node], daemon=True).start()
            await super().run()

    replica.ReplicaProcess = Attached
