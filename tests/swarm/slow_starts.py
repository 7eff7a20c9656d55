"""Lets the start of a replica take time, although computing takes none.

A folder is read as slowly as a large one. A folder copy and a bootstrap carry ballast over links of a limited rate.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from math import ceil
from random import Random
from time import sleep

import pytest

from crdtcache.storage.saving.log_replay import Replay
from crdtcache.testing import Simulation
from tests.swarm.plan import SetUp
from tests.swarm.promises import SAVED_S

_ROW_BYTES = 8_000
_STEP_S = 0.25


@contextmanager
def slow_folders(read_s: float) -> Iterator[None]:
    """Half of `read_s` passes before the keys of a folder are restored, and half before its values are."""
    restore_keys = Replay._restore_keys

    def linger(replay: Replay) -> None:
        steps = ceil(read_s / 2 / _STEP_S)
        for step in range(steps):
            sleep(read_s / 2 / steps)
            replay._after_step(f"step {step}")  # or the disk would seem to hang

    def restore_slowly(replay: Replay, survey: object) -> None:
        if survey.keys:
            linger(replay)
        restore_keys(replay, survey)
        if survey.keys:
            linger(replay)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Replay, "_restore_keys", restore_slowly)
        yield


def limit_links(simulation: Simulation, set_up: SetUp) -> None:
    """Give all hosts the ballast, and then the links their rate."""
    if set_up.transfer_s:
        random = Random(simulation.seed)
        count = round(set_up.transfer_s * set_up.rate / _ROW_BYTES)
        rows = {f"ballast:{number}": random.randbytes(_ROW_BYTES) for number in range(count)}
        simulation.call(lambda service: service.node.set_many(rows))
        sleep(SAVED_S)
    simulation._faults._network.rate = set_up.rate
