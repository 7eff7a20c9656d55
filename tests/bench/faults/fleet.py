"""Simulated hosts in the production set-up, which find each other by one DNS name, as pods do."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Any

import pytest

from crdtcache import Tuning
from crdtcache.testing import Simulation
from crdtcache.testing.virtual import tcp as virtual_tcp
from crdtcache.testing.virtual.placement import Placement
from crdtcache.testing.virtual.tcp import Tcp
from tests.bench.faults.shop import Database, Shop

_NAME = "shop.invalid"

#: The number of hosts in each region.
WHOLE = {"eu": 4, "us": 4, "ap": 4}
SMALL = {"eu": 4, "ap": 2}

_PRODUCTION = {"one_copy_per_host": "process", "path": "cache", "join_timeout": "1d", "close_timeout": "25s"}
# The memory could not index half of a much larger disk, and each new replica would warn of that.
_LIMITS = {"maxsize": 150, "max_bytes": "200kB", "max_disk_bytes": "450kB"}


class Fleet:
    """The simulation, and what lies around it."""

    def __init__(self, sizes: Mapping[str, int], tuning: Tuning, seed: int) -> None:
        regions = [region for region, size in sizes.items() for _ in range(size)]
        self.database = Database()
        service = partial(Shop, self.database)
        self.sim = Simulation(
            service, len(regions), regions=regions, seed=seed, tuning=tuning, **_PRODUCTION, **_LIMITS
        )
        self._machines: list[Any] = []  # the last one runs no service
        self._listed = len(regions)

    @contextmanager
    def running(self) -> Iterator[None]:
        """Run the simulation with a name server and an extra machine, which it does not offer by itself."""
        make_network = Tcp.__init__
        place = Placement._placed
        resolve = virtual_tcp._resolve

        def with_extra_machine(tcp: Tcp, scheduler: Any, machines: list[Any], folder: Any) -> None:
            self._machines = [*machines, scheduler.test.process.machine]
            make_network(tcp, scheduler, self._machines, folder)

        def with_name(placement: Placement, arguments: Mapping[str, Any]) -> Mapping[str, Any]:
            return {**place(placement, arguments), "peers": [_NAME]}

        def with_name_server(real: Any, host: Any, *arguments: Any, **options: Any) -> list[Any]:
            hosts = [each.ip for each in self._machines[: self._listed]] if host == _NAME else [host]
            return [answer for each in hosts for answer in resolve(real, each, *arguments, **options)]

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Tcp, "__init__", with_extra_machine)
            patch.setattr(Placement, "_placed", with_name)
            patch.setattr(virtual_tcp, "_resolve", with_name_server)
            with self.sim:
                self.sim._scheduler.after_step = lambda _: None  # record no picture
                yield

    def is_ready(self, host: str) -> bool:
        """Whether a load balancer would send requests to `host`."""
        return self.sim._hosts[self.sim.hosts.index(host)].is_ready

    def list_new_pod(self) -> None:
        """Let the name list an address at which nothing listens."""
        self._listed += 1

    def lose_packets(self, host: str, share: float) -> None:
        """As the fault "loss", which the simulation of release 0.8.0 lacks."""
        lossy = self.sim.hosts.index(host)
        for other in range(len(self.sim.hosts)):
            if other != lossy:
                self.sim._faults._network.slow_down(lossy, other, loss_ppm=round(1e6 * share))
