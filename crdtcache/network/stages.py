"""The objects that `lifecycle.Life` starts and ends. They are defined in the layers above."""
# ruff: noqa: D102

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

from crdtcache.process.wake import Wakeable

if TYPE_CHECKING:  # these import trio
    import trio

    from crdtcache.network.client_port import ClientPorts
    from crdtcache.network.conditions import Conditions
    from crdtcache.network.link import Traffic

__all__ = ["Disk", "Runner", "Running", "Shifting", "Stage"]


class Running(Wakeable, Protocol):
    """The driver of a replica or of a follower. The members are documented in `network.driver.Driver`."""

    conditions: Conditions
    clients: ClientPorts
    traffic: dict[str, Traffic]

    @property
    def address(self) -> str: ...
    @property
    def running(self) -> bool: ...
    @property
    def refusal(self) -> str: ...
    @property
    def names_only_itself(self) -> bool: ...


class Runner(Protocol):
    """The part of a driver that a `Supervisor` needs."""

    stopping: bool

    @property
    def conditions(self) -> Conditions: ...
    async def run(self, *, task_status: trio.TaskStatus[None] = ...) -> None: ...
    async def stop(self, seconds: float = ...) -> None: ...
    def abandon(self) -> None: ...


class Shifting(Runner, Protocol):
    """Runs one driver after the other (`roles.shifts`)."""

    has_started: bool

    @property
    def driver(self) -> Running: ...
    @property
    def running(self) -> bool: ...


class Disk(Protocol):
    """The file in which a node keeps its entries (`crdtcache.storage`)."""

    @property
    def locks(self) -> list[Any]:
        """While these are held, the process may fork."""
        ...

    @property
    def conditions(self) -> Conditions:
        """The current problems of the disk."""
        ...

    @property
    def state(self) -> str | None:
        """One word for the work of this process with the file."""
        ...

    def start(self) -> None:
        """Read the file, and save changes from now on."""
        ...

    def close(self) -> None:
        """Save the last changes."""
        ...

    def after_fork(self) -> None:
        """In the child: leave the file to the parent."""
        ...


class Stage(Protocol):
    """The roles of a node (`crdtcache.roles.roles`)."""

    @property
    def locks(self) -> list[Any]:
        """While these are held, the process may fork."""
        ...

    def choose(self) -> None:
        """Before a start, and before the disk is read: take a role."""

    def release(self) -> None:
        """The node has left."""

    def share(self) -> None:
        """A process with a running node is about to fork."""
