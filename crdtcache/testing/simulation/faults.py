"""What each fault does to a host."""

import random
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import InitVar, dataclass
from functools import partial
from typing import Final

from crdtcache.errors import ConfigError
from crdtcache.testing.engine.network import Pairs, between
from crdtcache.testing.simulation.hosts import Host
from crdtcache.testing.simulation.steps import Fault, Request
from crdtcache.testing.virtual.placement import lose_disk
from crdtcache.testing.virtual.scheduler import Process, Task, current, wake_all
from crdtcache.testing.virtual.system import System

FAULTS: Final = ("cut", "delay", "crash", "kill", "pause", "skew", "deploy")
"""The kinds that `chaos` draws by default."""

_KINDS: Final = (*FAULTS, "flap", "choke", "stall", "power", "loss", "stutter", "reject", "throttle")
OF_LINKS: Final = ("cut", "reject", "delay", "flap", "choke", "loss", "throttle")
_OF_ONE_PROCESS: Final = ("kill", "stall")
_RESTARTS: Final = ("crash", "power", "deploy")
_WITH_AMOUNT: Final = ("delay", "skew", "flap", "loss", "stutter", "throttle")
_AWAKE_S: Final = 0.05  # how long a host that stutters runs between its pauses


def check_kind(kind: str) -> None:
    """Raise `ConfigError` unless `kind` is a fault."""
    if kind not in _KINDS:
        raise ConfigError(f"there is no fault {kind!r}: choose from {', '.join(_KINDS)}")


@dataclass(frozen=True)
class Order:
    """A fault that is to be made. `Simulation.fault` explains the fields. Raises `ConfigError` if they do not fit."""

    number: int
    kind: str
    hosts: Sequence[Host]
    lasts_s: float
    by_s: float = 0.0
    towards: Sequence[Host] = ()
    process: int | str | None = None
    loses_disk: bool = False

    def __post_init__(self) -> None:
        check_kind(self.kind)
        if self.kind == "loss" and not 0 < self.by_s < 1:
            raise ConfigError("a loss needs the share of the packets that are lost, such as by=0.05")
        if self.kind == "throttle" and self.by_s < 1:
            raise ConfigError("a throttle needs the bytes that pass in a second, such as by=100_000")
        amount_s = abs(self.by_s) if self.kind == "skew" else self.by_s
        if self.kind in _WITH_AMOUNT and amount_s <= 0:
            raise ConfigError(f"a {self.kind} needs its amount in seconds, such as by=0.5")
        for option, is_given, kinds in (
            ("towards", bool(self.towards), OF_LINKS),
            ("process", self.process is not None, _OF_ONE_PROCESS),
            ("loses_disk", self.loses_disk, _RESTARTS),
        ):
            if is_given and self.kind not in kinds:
                raise ConfigError(f"a {self.kind} has no {option}=, which is for {', '.join(kinds)}")


@dataclass(eq=False, repr=False)
class Faults:
    """Makes faults, except those whose numbers are in `without`, and records them in `steps`."""

    system: InitVar[System]
    _hosts: Sequence[Host]
    _steps: list[Fault | Request]
    _without: Collection[int]
    _observers: list[Task]

    def __post_init__(self, system: System) -> None:
        #: How many faults have not ended.
        self.open = 0
        self._scheduler = system.scheduler
        self._network = system.tcp.network
        self._slowdowns: defaultdict[tuple[int, int], list[Fault]] = defaultdict(list)  # by link

    def begin(self, order: Order) -> None:
        """Begin a fault at once, from any simulated thread. Raises `ConfigError` for one that would do nothing."""
        others = [host.machine.index for host in order.towards or self._hosts if host not in order.hosts]
        if order.kind in OF_LINKS and not others:
            raise ConfigError(f"a {order.kind} lies between a place and the other hosts, and there are no others")
        if order.number in self._without:
            return
        self.open += 1
        if order.kind == "deploy":
            rest = partial(self._deploy, order)
        else:
            undo = ExitStack()
            for host in order.hosts:
                fault = undo.enter_context(self._recorded(order, host))
                self._strike_links(fault, between([host.machine.index], others), undo)
                self._strike_host(fault, host, order.lasts_s, undo)
                if order.kind in _OF_ONE_PROCESS:
                    self._strike_process(fault, host, host.processes(order.process), undo)
            rest = partial(self._undo_after, order.lasts_s, undo)
        self._scheduler.spawn(self._scheduler.test.process, f"the {order.kind}", rest)

    @contextmanager
    def _recorded(self, order: Order, host: Host) -> Iterator[Fault]:
        by_s = order.by_s if order.kind in _WITH_AMOUNT else 0.0
        fault = Fault(order.number, host.name, order.kind, by_s, self._scheduler.now, loses_disk=order.loses_disk)
        fault.towards = tuple(other.name for other in order.towards)
        self._steps.append(fault)
        yield fault
        fault.ended = self._scheduler.now

    def _strike_links(self, fault: Fault, links: Pairs, undo: ExitStack) -> None:
        network = self._network

        def on_each(begin: Callable[[int, int], None], end: Callable[[int, int], None]) -> None:
            for link in links:
                begin(*link)
                undo.callback(end, *link)

        match fault.kind:
            case "cut":
                on_each(network.cut, network.heal)
            case "reject":
                on_each(network.reject, network.admit)
            case "choke":
                on_each(network.choke, network.unchoke)
            case "power":
                on_each(network.cut, network.heal)
                on_each(network.swallow, network.reset)
            case "delay" | "loss" | "throttle":
                on_each(partial(self._shape, list.append, fault), partial(self._shape, list.remove, fault))
            case "flap":
                self._scheduler.spawn(self._scheduler.test.process, "the resets", partial(self._flap, fault, links))

    def _strike_host(self, fault: Fault, host: Host, lasts_s: float, undo: ExitStack) -> None:
        match fault.kind:
            case "crash" | "power":
                host.crash()
                if fault.loses_disk:
                    lose_disk(host.machine)
                undo.callback(host.resume)
            case "pause":
                host.machine.pauses += 1
                undo.callback(self._scheduler.unpause, host.machine)
            case "stutter":
                pauses = partial(self._stutter, fault, host, fault.began + lasts_s)
                self._scheduler.spawn(self._scheduler.test.process, "the pauses", pauses)
            case "skew":
                by_ms = round(1_000 * fault.by)
                self._skew(host, by_ms)
                undo.callback(self._skew, host, -by_ms)

    def _strike_process(self, fault: Fault, host: Host, candidates: Sequence[Process], undo: ExitStack) -> None:
        if not candidates:
            return
        victim = random.Random(f"{self._scheduler.seed} {fault.kind} {fault.number}").choice(candidates)
        fault.victim = victim.kind
        if fault.kind == "kill":
            victim.kill()
            undo.callback(host.replace, victim)
        else:
            victim.stalls += 1
            undo.callback(self._scheduler.unstall, victim)

    def _flap(self, fault: Fault, links: Pairs) -> None:
        while fault.ended is None:
            for link in links:
                self._network.reset(*link)
            current().sleep(fault.by)

    def _stutter(self, fault: Fault, host: Host, end_s: float) -> None:
        while (left_s := end_s - self._scheduler.now) > 0:
            host.machine.pauses += 1
            current().sleep(min(fault.by, left_s))
            self._scheduler.unpause(host.machine)
            current().sleep(_AWAKE_S)

    def _shape(self, change: Callable[[list[Fault], Fault], None], fault: Fault, one: int, other: int) -> None:
        """Add `fault` to a link, or remove it. Delays and losses add up, and the least rate applies."""
        faults = self._slowdowns[one, other]
        change(faults, fault)
        delay_ms = sum(round(1_000 * each.by) for each in faults if each.kind == "delay")
        loss_ppm = sum(round(1_000_000 * each.by) for each in faults if each.kind == "loss")
        rate = min((round(each.by) for each in faults if each.kind == "throttle"), default=0)
        self._network.slow_down(one, other, delay_ms=delay_ms, loss_ppm=loss_ppm, rate=rate)

    def _skew(self, host: Host, by_ms: int) -> None:
        host.machine.clock.skew_ms += by_ms

    def _undo_after(self, seconds: float, undo: ExitStack) -> None:
        current().sleep(seconds)
        undo.close()
        self._end()

    def _deploy(self, order: Order) -> None:
        for host in order.hosts:
            with self._recorded(order, host):
                host.stop()
                if order.loses_disk:
                    lose_disk(host.machine)
                current().sleep(order.lasts_s)
                host.resume()
                host.await_ready()
        self._end()

    def _end(self) -> None:
        self.open -= 1
        wake_all(self._observers)
