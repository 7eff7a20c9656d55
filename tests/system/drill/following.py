"""Run the manifest of `init --kubernetes --follow` under traffic: restart and kill its replicas, and scale its pods.

It needs root. No request may fail, no log-in may be lost, and no log-out may be undone.
"""

import argparse
import json
import random
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path

from tests.system.drill import recipes
from tests.system.drill.hosts import ISOLATED, START_S, Host, Site
from tests.system.drill.users import get, request
from tests.waiting import eventually

_CLIENTS = 3
_JOBS = 20
_MIN_READY_S = 10  # as in the manifest


class ReplicaPod(Host):
    """A pod of the StatefulSet. It gets a new address, and the name and volume of the `former` one."""

    def __init__(self, site, recipe, probe, former=None):
        super().__init__(site)
        self.recipe = recipe
        self.is_in_service = True
        self._probe = probe
        self._hostname = former._hostname if former else f"shop-cache-{self.name}"
        self._state = former._state if former else self._state

    def successor(self):
        return ReplicaPod(self._site, self.recipe, self._probe, self)

    def _as_service(self):
        return [self._hostname if word == self.name else word for word in super()._as_service()]

    def _variables(self):
        return {name: text for name, text in super()._variables().items() if name != "CRDTCACHE_FOLLOW"}

    def _run_probe(self, *arguments):
        """Run the probe's command in the namespaces of the container."""
        inner = min(pid for pid in self._pids() if pid != self.server.pid)
        enter = ["nsenter", f"--target={inner}", "--net", "--uts", "--pid", "--mount", "--setuid=65534"]
        command = [*enter, sys.executable, "-m", *self._probe, *arguments]
        return subprocess.run(command, env=self._variables(), capture_output=True, text=True, check=False)

    def await_ready(self):
        end_s = time.monotonic() + START_S
        while time.monotonic() < end_s and self.server.poll() is None:
            time.sleep(1)
            if self._run_probe().returncode == 0:
                return
        raise AssertionError(f"{self.name} has not become ready")

    def followers(self):
        return json.loads(self._run_probe("--json").stdout)["remote_followers"]

    def kill(self):
        self._end()


class Traffic:
    """Clients behind a load balancer that sends each request to any pod."""

    def __init__(self, pods):
        self.pods = list(pods)
        self.requests = 0
        self.faults = []
        self._kept = []  # of some users: the cookie, and the name that it must show
        self._numbers = count()
        self._ended = threading.Event()

    def _get(self, path, cookie=""):
        self.requests += 1
        return get(random.choice(self.pods), path, cookie)

    def _expect(self, cookie, name):
        shown = self._get("/me", cookie).text
        assert shown == name, f"the log-in of {name} is lost" if name else f"the log-out of {shown} is undone"

    def _visit(self):
        number = next(self._numbers)
        name = f"user{number}"
        cookie = self._get(f"/login/{name}").cookie
        self._expect(cookie, name)
        for _ in range(2):
            self._get(f"/order/{name}", cookie)
        self._get(f"/page/{number % 5}")
        if number % 2:
            self._get("/logout", cookie)
            name = ""
            self._expect(cookie, name)
        self._kept.append((cookie, name))
        self._expect(*random.choice(self._kept))

    def _browse(self):
        while not self._ended.wait(0.1):
            try:
                self._visit()
            except (AssertionError, OSError) as fault:
                self.faults.append(repr(fault))

    @contextmanager
    def running(self):
        with ThreadPoolExecutor(_CLIENTS) as pool:
            clients = [pool.submit(self._browse) for _ in range(_CLIENTS)]
            try:
                yield
            finally:
                self._ended.set()
        for client in clients:
            client.result()

    def check(self, moment):
        """Check some earlier users, and all requests until now."""
        for user in random.sample(self._kept, min(100, len(self._kept))):
            self._expect(*user)
        print(f"{moment}: {self.requests} requests of {len(self._kept)} users, {len(self.faults)} faults", flush=True)
        assert not self.faults, self.faults


def start_all(hosts):
    for host in hosts:
        host.start()
    for host in hosts:
        host.await_ready()
    return hosts


def start_before_the_replicas(pods):
    """A pod without replicas fails its probe, and blames none of its settings."""
    for pod in pods:
        pod.start()

    def is_unready(pod):
        with suppress(OSError):
            return request(pod, "/readyz").status == 503 and "has no replica to follow" in pod.log.read_text()

    eventually(lambda: all(map(is_unready, pods)))
    assert not any("CRDTCACHE_FOLLOW" in pod.log.read_text() for pod in pods)


def check_pages_and_handlers(pods):
    """A page of one pod is a hit on the next, and each event is handled once."""
    first, second = pods
    page = get(first, "/page/last").text
    time.sleep(1)
    assert get(second, "/page/last").text == page
    get(first, f"/write/job/{_JOBS}")
    eventually(lambda: int(get(second, "/handled").text) >= _JOBS)
    time.sleep(1)
    assert int(get(first, "/handled").text) == _JOBS


def replace(replicas, index):
    replicas[index].unplug()
    [replicas[index]] = start_all([replicas[index].successor()])


def drill(site, replica_recipe, probe):
    pods = [Host(site) for _ in range(2)]
    start_before_the_replicas(pods)
    replicas = start_all([ReplicaPod(site, replica_recipe, probe) for _ in range(2)])
    for pod in pods:
        pod.await_ready()
    traffic = Traffic(pods)
    with traffic.running():
        time.sleep(3)
        traffic.check("at first")

        for index in (1, 0):
            assert replicas[index].stop(), "a replica has not stopped in time"
            replace(replicas, index)
            time.sleep(_MIN_READY_S)
        traffic.check("after a rolling restart")

        added = start_all([Host(site) for _ in range(10)])
        traffic.pods = pods + added
        workers = 12 * recipes.WORKERS
        eventually(lambda: sum(counts := [each.followers() for each in replicas]) >= workers and min(counts) >= 3)
        traffic.check("with 12 pods")

        replicas[0].kill()
        time.sleep(3)
        traffic.check("after a kill")
        replace(replicas, 0)
        eventually(lambda: replicas[0].followers() >= 3)
        traffic.check("after the followers have spread again")

        traffic.pods = pods
        with ThreadPoolExecutor(len(added)) as pool:
            assert all(pool.map(Host.stop, added)), "a web pod has not stopped in time"
        traffic.check("with 2 pods again")
    traffic.check("in the end")
    check_pages_and_handlers(pods)


def run_inside(framework):
    checkout = Path(__file__).parents[3]
    names = ("production.md", "deploying.md", "guide/web.md", "django.md")
    page = "".join((checkout / "docs" / name).read_text() for name in names)
    web, replica, probe = recipes.kubernetes_following(page, framework)
    site = Site(web, checkout, has_pods=True)
    del site.variables["CRDTCACHE_MAXSIZE"]
    recipes.write_service(page, framework, site.directory)
    try:
        drill(site, replica, probe)
    except Exception:
        for host in site.hosts:
            print(f"---- {host.name}", *host.log.read_text().splitlines()[-25:], sep="\n")
        raise


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("framework", choices=["django", "fastapi"])
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    chosen = parser.parse_args()
    if chosen.inside:
        run_inside(chosen.framework)
        return
    command = [*ISOLATED, sys.executable, "-m", __spec__.name, chosen.framework, "--inside"]
    sys.exit(subprocess.run(["setpriv", "--pdeathsig", "KILL", *command], check=False).returncode)


if __name__ == "__main__":
    main()
