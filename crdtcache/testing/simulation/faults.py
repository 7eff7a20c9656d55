"""What each fault does to a host, and how faults are drawn from the seed."""

from __future__ import annotations

import itertools
import random
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Final

from crdtcache.errors import ConfigError
from crdtcache.testing.engine.faults import Pairs, between
from crdtcache.testing.simulation.hosts import Host
from crdtcache.testing.simulation.steps import Fault, Request
from crdtcache.testing.virtual.scheduler import Task, current, wake_all
from crdtcache.testing.virtual.system import System

FAULTS: Final = ("cut", "delay", "crash", "kill", "pause", "skew", "deploy")
OF_LINKS: Final = ("cut", "delay")
_WITH_AMOUNT: Final = ("delay", "skew")
_WEIGHTS: Final = {"cut": 3}  # partitions find the most


def check_kind(kind: str) -> None:
    """Raise `ConfigError` unless `kind` is a fault."""
    if kind not in FAULTS:
        raise ConfigError(f"there is no fault {kind!r}: choose from {', '.join(FAULTS)}")


class Faults:
    """Makes faults, except those whose numbers are in `without`, and records them in `steps`."""

    def __init__(
        self,
        system: System,
        hosts: Sequence[Host],
        steps: list[Fault | Request],
        without: Collection[int],
        observers: list[Task],
    ) -> None:
        #: How many faults have not ended.
        self.open = 0
        #: The kinds from which `strike` draws. It ends when there are none.
        self.random_kinds: Sequence[str] = ()
        self._scheduler = system.scheduler
        self._network = system.tcp.network
        self._hosts = hosts
        self._steps = steps
        self._without = without
        self._observers = observers
        self._delays_ms: Counter[tuple[int, int]] = Counter()

    def begin(self, number: int, kind: str, hosts: Sequence[Host], lasts_s: float, by_s: float) -> None:
        """Begin a fault at once. Raises `ConfigError` for one that would do nothing."""
        check_kind(kind)
        if kind in OF_LINKS and len(hosts) == len(self._hosts):
            raise ConfigError(f"a {kind} lies between a place and the other hosts, and there are no others")
        if kind in _WITH_AMOUNT and (not by_s or (kind == "delay" and by_s < 0)):
            raise ConfigError(f"a {kind} needs its amount in seconds, such as by=0.5")
        if number in self._without:
            return
        self.open += 1
        if kind == "deploy":
            rest = partial(self._deploy, number, hosts, lasts_s)
        else:
            undo = ExitStack()
            others = [host.machine.index for host in self._hosts if host not in hosts]
            for host in hosts:
                fault = undo.enter_context(self._recorded(number, host, kind, by_s))
                self._apply(fault, host, between([host.machine.index], others), undo)
            rest = partial(self._undo_after, lasts_s, undo)
        self._scheduler.spawn(self._scheduler.test.process, f"the {kind}", rest)

    @contextmanager
    def _recorded(self, number: int, host: Host, kind: str, by_s: float) -> Iterator[Fault]:
        fault = Fault(number, host.name, kind, by_s if kind in _WITH_AMOUNT else 0.0, self._scheduler.now)
        self._steps.append(fault)
        yield fault
        fault.ended = self._scheduler.now

    def _apply(self, fault: Fault, host: Host, links: Pairs, undo: ExitStack) -> None:
        by_ms = round(1_000 * fault.by)
        match fault.kind:
            case "cut":
                for link in links:
                    self._network.cut(*link)
                    undo.callback(self._network.heal, *link)
            case "delay":
                self._delay(links, by_ms)
                undo.callback(self._delay, links, -by_ms)
            case "crash":
                host.crash()
                undo.callback(host.resume)
            case "kill":
                if living := [each for each in host.machine.processes if each.kind != "supervisor"]:
                    victim = random.Random(f"{self._scheduler.seed} kill {fault.number}").choice(living)
                    fault.victim = victim.kind
                    victim.kill()
                    undo.callback(host.replace, victim)
            case "pause":
                host.machine.pauses += 1
                undo.callback(self._scheduler.unpause, host.machine)
            case "skew":
                self._skew(host, by_ms)
                undo.callback(self._skew, host, -by_ms)

    def _delay(self, links: Pairs, by_ms: int) -> None:
        for link in links:
            self._delays_ms[link] += by_ms
            self._network.slow_down(*link, delay_ms=self._delays_ms[link])

    def _skew(self, host: Host, by_ms: int) -> None:
        host.machine.clock.step(self._scheduler.engine.now, by_ms)

    def _undo_after(self, seconds: float, undo: ExitStack) -> None:
        current().sleep(seconds)
        undo.close()
        self._end()

    def _deploy(self, number: int, hosts: Sequence[Host], down_s: float) -> None:
        for host in hosts:
            with self._recorded(number, host, "deploy", 0.0):
                host.stop()
                current().sleep(down_s)
                host.resume()
                host.await_ready()
        self._end()

    def _end(self) -> None:
        self.open -= 1
        wake_all(self._observers)

    def strike(self) -> None:
        """Make random faults, one at a time. They have negative numbers, so they shift no step of the test."""
        draw = random.Random(f"{self._scheduler.seed} faults")
        task = current()
        for number in itertools.count(-1, -1):
            task.sleep(draw.uniform(0.1, 2))
            task.wait_for(lambda: not self.open and all(host.is_ready for host in self._hosts), None, self._observers)
            if not self.random_kinds:
                return
            [kind] = draw.choices(self.random_kinds, [_WEIGHTS.get(kind, 1) for kind in self.random_kinds])
            hosts = self._draw_place(kind, draw)
            lasts_s = 0.3 * 30 ** draw.random()
            by_s = 0.02 * 50 ** draw.random()
            if kind == "skew":
                by_s = draw.choice((-1, 1)) * 0.1 * 1_000 ** draw.random()
            self.begin(number, kind, hosts, lasts_s / (2 * len(hosts)) if kind == "deploy" else lasts_s, by_s)
            task.sleep(lasts_s)

    def _draw_place(self, kind: str, draw: random.Random) -> Sequence[Host]:
        if kind == "deploy":
            return self._hosts
        host = draw.choice(self._hosts)
        region = [each for each in self._hosts if each.machine.region == host.machine.region]
        if kind in OF_LINKS and len(region) < len(self._hosts) and draw.random() < 0.5:
            return region
        return [host]
