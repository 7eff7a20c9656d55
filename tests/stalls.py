"""Makes a replica that runs in its own threads stop answering, while its other calls go on."""

import threading

from tests.waiting import LIMIT_S


def stall(node, during) -> None:
    """Hold up the node's timers and the reading of its frames, from now until the call `during()` returns."""
    driver, begun = node._lifecycle.driver, threading.Event()

    def hold():
        with driver.mover._given_pump.turning:
            begun.set()
            during()

    driver.mover.soon(hold)
    assert begun.wait(LIMIT_S)
