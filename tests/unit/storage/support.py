"""A replica with its lock and its clock, and the thread that saves it: all that a disk needs of a node."""

import random
import threading
from pathlib import Path

from crdtcache.core.entry import VALUE
from crdtcache.core.replica import Replica
from crdtcache.process.clocks import SystemClock
from crdtcache.storage.node_parts import NodeParts
from crdtcache.storage.saving.thread import Saver
from crdtcache.telemetry.progress import StartProgress
from tests.conditions import texts


class Process:
    """One process with a cache in `folder`."""

    def __init__(self, folder: Path) -> None:
        self.clock = SystemClock()
        self.lock = threading.RLock()
        reading = self.clock.reading()
        self.replica = Replica(
            origin=random.getrandbits(64) or 1,
            name="a",
            cluster="test",
            generation=reading.wall_ms,
            rng=random.Random(1),
            reading=reading,
        )
        self.parts = NodeParts(self.replica, self.lock, self.clock, lambda: None)
        self.saver = Saver(folder, self.parts, 0, None, progress=StartProgress(), on_saved=lambda: None)

    def __enter__(self) -> Process:
        self.saver.start(lambda: None)
        return self

    def __exit__(self, *_: object) -> None:
        self.saver.close()

    def put(self, **values: object) -> None:
        with self.lock:
            for key, value in values.items():
                self.replica.operations.put(key, value, 0, self.clock.reading())

    @property
    def conditions(self) -> list[str]:
        return texts(self.saver.conditions)

    @property
    def continues(self) -> bool:
        """Whether it accounts for the writes of an earlier process."""
        with self.lock:
            return any(
                now for origin, now in self.replica.map.context.frontier.items() if origin != self.replica.origin
            )

    def values(self) -> dict[object, object]:
        with self.lock:
            return {key: entry[VALUE] for key, entry in self.replica.table.entries.items()}
