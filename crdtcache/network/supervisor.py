"""Keeps the network of a node running: when it fails, it starts again, after ever longer pauses.

A failure is any exception that ends the driver: a bug, or no memory, threads or file descriptors for a moment. Local
calls only use memory and go on meanwhile. All links are gone after a failure; the replica and its contents stay, and
the next links compare both sides as after any lost connection.

Decision: the driver is started again as a whole. Refused: to catch errors inside each of its tasks. A task that
ended half way may have left the others in any state.
"""

from __future__ import annotations

import time
from contextlib import suppress
from math import inf
from typing import Protocol

import trio

from crdtcache.errors import ConfigError
from crdtcache.network.conditions import PASSING_S, Conditions, leaves
from crdtcache.process.forks import rng

__all__ = ["Runner", "Supervisor"]

_FIRST_S = 0.05  # the pause after a first failure; each further one doubles it
_LONGEST_S = 30.0
_STEADY_S = 60.0  # after so long without a failure, the next pause is the first one again


class Runner(Protocol):
    """What is kept running. The members are documented in `network.driver.Driver`."""

    stopping: bool

    @property
    def conditions(self) -> Conditions: ...  # noqa: D102
    async def run(self, *, task_status: trio.TaskStatus[None] = ...) -> None: ...  # noqa: D102
    async def stop(self, seconds: float = ...) -> None: ...  # noqa: D102
    def abandon(self) -> None: ...  # noqa: D102


class Supervisor:
    """Runs one driver until it is stopped. Its methods belong to the thread that runs the driver."""

    def __init__(self, driver: Runner) -> None:
        self._driver = driver
        self._pause_s = 0.0
        self._failed_s = -inf

    def failed(self, error: BaseException) -> float:
        """Log `error`, show a condition, and return how many seconds to wait before the next start."""
        now = time.monotonic()
        first = now - self._failed_s > _STEADY_S
        self._failed_s = now
        self._pause_s = _FIRST_S if first else min(2 * self._pause_s, _LONGEST_S)
        with suppress(Exception):  # there may be no memory left to log it
            text = "the network of this node failed and is started again"
            self._driver.conditions.begin("network", text, lasts_s=PASSING_S, error=error)
        return self._pause_s * rng.uniform(0.8, 1.2)

    @trio.lowlevel.enable_ki_protection
    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run the driver until `Driver.stop`; `task_status.started()` after its first attempt to listen.

        Raises `ConfigError` if the arguments are wrong so that it can never listen, and nothing else.
        """
        first = _Once(task_status)
        self._driver.stopping = False
        while True:
            try:
                await self._driver.run(task_status=first)
            except GeneratorExit:
                raise
            except BaseException as error:
                cancelled = next(leaves(error), None) is None
                if cancelled or (isinstance(error, ConfigError) and not first.done):
                    raise
                pause_s = self.failed(error)
            else:
                return
            first.started()
            await trio.sleep(pause_s)  # raises here if the caller was cancelled as well
            if self._driver.stopping:
                return


class _Once(trio.TaskStatus[None]):
    """Forwards only the first `started()`."""

    def __init__(self, status: trio.TaskStatus[None]) -> None:
        self.done = False
        self._status = status

    def started(self, value: None = None) -> None:  # noqa: ARG002 - the signature is trio's
        if not self.done:
            self.done = True
            self._status.started()
