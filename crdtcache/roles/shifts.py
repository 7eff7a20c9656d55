"""Runs the driver of the current role, and the next one when the role changes. To `Supervisor` it is one driver.

follower -> replica    it has the lock of its host (N6), or has no larger replica to follow any more (F10)
replica -> follower    its index does not fit, and a much larger member is connected (F9)
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

import trio

from crdtcache.network.conditions import Conditions
from crdtcache.network.driver import Driver
from crdtcache.network.goodbye import STOP_S
from crdtcache.roles.following import Following

__all__ = ["Shifts"]

_HEIR_S: Final = 3.0  # a replica that leaves waits so long until a follower has begun to take its place
_DISMISS_S: Final = 3.5  # a follower that stands still may show its entries until its lease is over
_LOOK_S: Final = 0.005


class Backends(Protocol):
    """The roles of one node (`roles.roles`)."""

    def make_driver(self, tick: Callable[[], None]) -> Driver | Following:
        """A driver for the current backend, which writes wake from now on. A replica's calls `tick` often."""
        ...

    def lead(self) -> None:
        """Go on as a replica. It may wait for a disk."""

    def outgrown(self) -> bool:
        """F9: whether to go on as a follower, by `follow_larger`."""
        ...

    def follow_larger(self) -> None:
        """Go on as a follower. It may wait for a disk."""

    def retire(self, *, dismiss: bool = False) -> None:
        """Tell the followers that this replica will leave. `dismiss`: that they are to hang up."""

    def succession(self) -> str:
        """After `retire`: "none" if no follower needs an heir, "awaited", "filling" or "ready"."""
        ...

    def has_followers(self) -> bool:
        """Whether any follower is connected."""
        ...


class Shifts:
    """`driver` is that of the current role. All methods belong to the thread of `run`."""

    def __init__(self, roles: Backends) -> None:
        self.stopping = self.has_started = False
        self._roles = roles
        self._nursery: trio.Nursery | None = None
        self._next: Callable[[], None] | None = None  # the change of role that is under way
        self._changing = False  # from that decision until the next driver runs
        self.driver = roles.make_driver(self._look)

    @property
    def conditions(self) -> Conditions:
        """Those of the current driver."""
        return self.driver.conditions

    @property
    def running(self) -> bool:
        """Whether the network is up, or is so again in a moment."""
        return self._changing or self.driver.running or self._changing  # a change may end or begin between two reads

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """As `Driver.run`."""
        try:
            while True:
                if self._next is not None:
                    self._changing = True
                    await trio.to_thread.run_sync(self._next)
                    self.driver, self._next = self._roles.make_driver(self._look), None
                async with trio.open_nursery() as self._nursery:
                    await self._nursery.start(self.driver.run)
                    self._changing, self.has_started = False, True
                    task_status.started()
                    task_status = trio.TASK_STATUS_IGNORED
                if isinstance(self.driver, Following) and self.driver.takes_over:
                    self._next = self._roles.lead
                if self._next is None:
                    return
        except BaseExceptionGroup as group:  # the callers expect a `ConfigError` as it is
            if len(group.exceptions) == 1 and isinstance(group.exceptions[0], Exception):
                raise group.exceptions[0] from None
            raise
        finally:
            self._changing, self._nursery = False, None

    def _look(self) -> None:
        if self._nursery is not None and not (self._changing or self.stopping) and self._roles.outgrown():
            self._changing, self._next = True, self._roles.follow_larger
            self._nursery.start_soon(self._leave, STOP_S)

    async def stop(self, seconds: float = STOP_S) -> None:
        """End `run` after at most `seconds`. First make sure that another node has everything that is here."""
        self.stopping = True
        end = trio.current_time() + seconds
        while True:
            await _until(lambda: not self._is_between(), end - trio.current_time())
            driver, left = self.driver, max(0.0, end - trio.current_time())
            if not isinstance(driver, Following):
                await self._leave(left)
                break
            await driver.deliver(left)
            if not (driver.takes_over and left):
                driver.stop()
                break
        if self._is_between() and self._nursery is not None:
            self._next = None
            self._nursery.cancel_scope.cancel()

    def _is_between(self) -> bool:
        driver = self.driver
        return self._changing or (self._nursery is not None and isinstance(driver, Following) and driver.takes_over)

    async def _leave(self, seconds: float) -> None:
        """Stop a replica. Its followers stay until their next one is filled, so none of their lookups misses."""
        roles, driver, end = self._roles, self.driver, trio.current_time() + seconds
        assert isinstance(driver, Driver)
        if driver.running:
            roles.retire()
            await _until(lambda: roles.succession() != "awaited", min(0.2 * seconds, _HEIR_S))
            await _until(lambda: roles.succession() != "filling", 0.3 * seconds)
            roles.retire(dismiss=True)
            await _until(lambda: not roles.has_followers(), min(0.4 * seconds, _DISMISS_S))
        await driver.stop(max(0.0, end - trio.current_time()))

    def abandon(self) -> None:
        """As `Driver.abandon`."""
        self._changing, self._nursery = False, None
        self.driver.abandon()


async def _until(holds: Callable[[], bool], seconds: float) -> None:
    with trio.move_on_after(max(0.0, seconds)):
        while not holds():  # noqa: ASYNC110 - there is no event for it, and this runs only once
            await trio.sleep(_LOOK_S)
