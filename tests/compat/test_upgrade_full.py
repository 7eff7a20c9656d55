"""A cluster of the release whose index has overflowed, so that all its nodes are partial, is upgraded node by node."""

from __future__ import annotations

from contextlib import ExitStack
from itertools import count

import pytest

from tests.compat.release import TOP
from tests.compat.service import Service
from tests.compat.test_upgrade import gives
from tests.ports import free_port

pytestmark = pytest.mark.slow

LIMITS = {"maxsize": 200, "max_bytes": 500_000}  # the release turns partial at 1,000 evicted keys
HOT = [f"session:{number}" for number in range(40)]
ENDED = [f"ended:{number}" for number in range(10)]
FOUND = f"sum(node.fetch(key) == 'in' for key in {HOT})"


class Cluster(ExitStack):
    def __init__(self):
        super().__init__()
        self.services = []
        self.pages = count(step=50)

    def add(self, tree):
        peers = [service("node.status()['address']") for service in self.services]
        listen = f"127.0.0.1:{free_port()}"  # it stays a seed of the others after it has left
        service = Service(tree, peers=peers or None, listen=listen, **LIMITS)
        self.callback(service.kill)
        assert service(f"node.wait_ready(60, min_peers={len(peers)})")
        self.services.append(service)
        return service

    def stream(self, pages, reading=True):
        """The nodes take turns in writing new keys, and all go on reading the sessions."""
        for turn in range(pages // 50):
            writer, first = self.services[turn % len(self.services)], next(self.pages)
            writer(f"node.update({{f'page:{{n}}': 'x' * 100 for n in range({first}, {first + 50})}})")
            writer("node.wait_replicated(to='all', timeout=5).ok")
            for service in self.services if reading else ():
                service(FOUND)


@pytest.mark.long
def test_the_hot_keys_of_a_full_cluster_survive_its_upgrade(released):
    with Cluster() as cluster:
        old = [cluster.add(released) for _ in range(3)]
        cluster.stream(1_500, reading=False)
        for service in old:
            gives(service, "node.status()['partial']", True)
        old[0](f"node.update(dict.fromkeys({HOT + ENDED}, 'in'))")
        for service in old:
            gives(service, f"all(node.fetch(key) for key in {HOT + ENDED})", True)
        old[1](f"[node.delete(key) for key in {ENDED}] and None")
        cluster.stream(300)
        for service, surge in zip(old, (False, True, False), strict=True):
            if surge:
                cluster.add(TOP)
            cluster.services.remove(service)
            service.stop()
            if not surge:
                cluster.add(TOP)
            gives(cluster.services[-1], FOUND, len(HOT))
            cluster.stream(300)
        cluster.stream(1_000)
        for service in cluster.services:
            assert service(FOUND.replace("fetch", "get")) == len(HOT)
            assert service(f"[key for key in {ENDED} if node.fetch(key)]") == []
            gives(service, "node.stats()['forgotten'] > 0", True)
