"""Resolves the seeds of a replica: DNS names, and a callable as `peers=`.

A seed is an address in text (`addresses`). A name stands for all its A and AAAA records. A node is identified by the
origin in its handshake, never by its address. So all nodes can have the same list of seeds, with their own address in
it.

Decision: names are resolved in a worker thread. It is abandoned when its task is cancelled or times out, so a dead name
server delays neither start nor end. Its answer still counts when it comes, since a resolver whose first server is down
is late every time. A list without names needs no thread. Refused: to resolve only at the start, because pods
behind a name come and go.
"""

from __future__ import annotations

import encodings.idna  # noqa: F401 - `getaddrinfo` asks for it; a fork in the middle of its import would never have it
import socket
from collections.abc import Callable, Iterable
from functools import partial
from typing import TypeAlias, TypeVar

import trio

from crdtcache.config.addresses import Address, parse, parse_peers
from crdtcache.timeouts import TIMEOUTS

SeedSource: TypeAlias = "str | Iterable[str] | Callable[[], Iterable[str]] | None"

_MOST_ADDRESSES = 10_000
_FUNCTION = "peers()"
_T = TypeVar("_T")


class Seeds:
    """The configured peers: a text (commas allowed), several texts, or a callable that returns them.

    Raises `ConfigError` for a text that cannot be an address. The callable runs in a worker thread.
    """

    def __init__(self, source: SeedSource) -> None:
        self._ask: Callable[[], Iterable[str]] | None = None
        self.given: list[Address] = []
        if callable(source):
            self._ask = source
        elif source is not None:
            self.given = parse_peers(source)
        # The worker threads store their results in these two and in `given`, so that late ones serve the next round.
        self._addresses: dict[str, list[str]] = {}
        self._errors: dict[str, str] = {}  # how the last lookup of each name has ended; "" with an answer
        #: The addresses of the last `resolve` that come and go: those of a callable, or of a name that has had several.
        self.pooled: set[str] = set()
        self._pools: set[str] = set()  # those names

    def __bool__(self) -> bool:
        return self._ask is not None or bool(self.given)

    @property
    def loopback(self) -> bool:
        """Whether all seeds are on this machine. False for a callable, because its result is not known."""
        return self._ask is None and all(seed.loopback for seed in self.given)

    @property
    def changing(self) -> bool:
        """Whether another lookup can give another result."""
        return self._ask is not None or any(seed.ip is None for seed in self.given)

    @property
    def names(self) -> dict[str, list[str]]:
        """The last known addresses of each seed that is a name."""
        return {str(seed): self._addresses.get(str(seed), []) for seed in self.given if seed.ip is None}

    def is_own_name(self, address: str) -> bool:
        """Whether the loopback `address` stands for a seed with this machine's name. Debian gives that 127.0.1.1."""
        names = [str(seed) for seed in self.given if not seed.loopback]
        return parse(address, "peers").loopback and any(address in self._addresses.get(name, ()) for name in names)

    async def resolve(self, limiter: trio.CapacityLimiter) -> tuple[list[str], dict[str, str]]:
        """All addresses of all seeds as "ip:port", and the reason for each seed without an answer.

        A seed without an answer this time keeps its last one. `limiter` limits the threads, including those that wait
        for a dead name server. No error of the network or of the callable is raised.
        """
        asked = []
        if self._ask is not None:
            asked.append(_FUNCTION)
            await self._attempt(_FUNCTION, partial(self._call, self._ask), limiter)
        seeds = self.given
        names = [seed for seed in seeds if seed.ip is None]
        async with trio.open_nursery() as nursery:
            for seed in names:
                asked.append(str(seed))
                nursery.start_soon(self._attempt, str(seed), partial(self._look_up, seed), limiter)
        for former in self._errors.copy().keys() - asked:
            del self._errors[former]
            self._addresses.pop(former, None)
        silence = f"no answer within {TIMEOUTS.resolve_s:g} s"
        failures = {name: why for name in asked if (why := self._errors.get(name, silence))}
        found = [self._addresses.get(str(seed), []) if seed.ip is None else [str(seed)] for seed in seeds]
        self._note_pools(dict(zip(map(str, seeds), found, strict=True)))
        return list(dict.fromkeys(address for some in found for address in some))[:_MOST_ADDRESSES], failures

    def _note_pools(self, found: dict[str, list[str]]) -> None:
        self._pools = {name for name, some in found.items() if self._ask or len(some) > 1 or name in self._pools}
        self.pooled = {address for name in self._pools for address in found[name]}

    async def _attempt(self, name: str, work: Callable[[], None], limiter: trio.CapacityLimiter) -> None:
        with trio.move_on_after(TIMEOUTS.resolve_s):
            try:
                await in_thread(work, limiter)
            except RuntimeError as error:  # the interpreter is ending, and starts no more threads
                self._errors[name] = str(error)

    def _call(self, ask: Callable[[], Iterable[str]]) -> None:
        try:
            self.given = parse_peers(ask())
        except Exception as error:  # noqa: BLE001 - the user's code may raise anything; the background may not
            self._errors[_FUNCTION] = f"{type(error).__name__}: {error}"
        else:
            self._errors[_FUNCTION] = ""

    def _look_up(self, seed: Address) -> None:
        try:
            self._addresses[str(seed)] = [str(Address(host, seed.port)) for host in hosts_of(seed.host)]
        except (OSError, UnicodeError) as error:
            self._errors[str(seed)] = reason_of(error)
        else:
            self._errors[str(seed)] = ""


async def in_thread(work: Callable[[], _T], limiter: trio.CapacityLimiter) -> _T:
    """The result of `work`, from a thread that is abandoned if the task is cancelled."""
    return await trio.to_thread.run_sync(work, abandon_on_cancel=True, limiter=limiter)


def hosts_of(name: str) -> list[str]:
    """The IP addresses of `name`. It blocks."""
    answers = socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)
    return list(dict.fromkeys(str(answer[4][0]) for answer in answers))


def reason_of(error: BaseException) -> str:
    """The text of an error, without its number."""
    return (error.strerror if isinstance(error, OSError) else None) or str(error) or type(error).__name__
