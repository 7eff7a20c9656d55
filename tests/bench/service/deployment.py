"""Runs the site on simulated hosts of this machine, and puts it under load."""

import os
import secrets
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack
from enum import Enum, auto
from functools import partial
from itertools import cycle, islice
from pathlib import Path
from typing import Any, NamedTuple

import httpx
import psutil

from tests.bench.processes import TIMEOUT_S
from tests.bench.servers import certificate, redis_server
from tests.bench.service.catalog import ON_A_PAGE
from tests.ports import free_port
from tests.system.followers.support import replicas_in
from tests.waiting import eventually

SERVERS = {
    "FastAPI": "uvicorn tests.bench.service.on_fastapi:app --timeout-worker-healthcheck=60 --port={}",
    "Django": "gunicorn tests.bench.service.on_django:app --timeout=120 --bind=127.0.0.1:{}",
}
_VISITORS = 200
_FOLLOWED = 2  # the replicas of hosts that only follow
_HERE = Path(__file__).parent


class Backend(Enum):
    """Where the site keeps its sessions and rows."""

    CRDTCACHE = auto()  # the production set-up
    PLAIN_REDIS = auto()
    PRODUCTION_REDIS = auto()  # with TLS, a replica and append-only files


Route = Callable[[int], int]
"""The port at which other machines reach the server that listens at some port."""


def _directly(port: int) -> int:
    return port


class Run(NamedTuple):
    """What some seconds of full load have shown."""

    rate: float  # requests a second
    hit_ratio: float  # of the products
    failed: int


class Deployment:
    """The site with a full cache and logged-in visitors. It runs until `stack` is closed.

    With `follows`, the web hosts have no replicas, and follow two `crdtcache serve`. `variables` are for `catalog`.
    """

    def __init__(
        self,
        stack: ExitStack,
        framework: str,
        backend: Backend = Backend.CRDTCACHE,
        *,
        hosts: int = 2,
        workers: int = 2,
        fills: bool = True,
        follows: bool = False,
        variables: Mapping[str, str] | None = None,
        route: Route = _directly,
    ) -> None:
        self._route = route
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.servers: list[subprocess.Popen[bytes]] = []
        self.urls: list[str] = []
        self._loads = self.folder / "loads"
        self._loads.touch()
        self._round_trips = self.folder / "round-trips"
        self._round_trips.touch()
        self._client = stack.enter_context(httpx.Client(timeout=TIMEOUT_S, trust_env=False))
        self._redis_pids: list[int] = []
        self._followed: list[subprocess.Popen[bytes]] = []
        self._hosts: list[tuple[list[str], dict[str, str]]] = []  # the command and the variables of each
        if backend is not Backend.CRDTCACHE:
            environments = [self._start_redis(stack, backend)] * hosts
        elif follows:
            environments = self._start_followed(stack, hosts)
        else:
            environments = in_production(self.folder, hosts, route)
        stack.callback(self._stop)
        for environment in environments:
            self._add_host(framework, workers, {**environment, **(variables or {})})
        for url in self.urls:
            eventually(partial(self._is_up, f"{url}/log-in"), TIMEOUT_S)
        self.tokens: list[str] = []
        if fills:
            self.tokens = self.log_in(_VISITORS)
            self.fill()

    def log_in(self, count: int) -> list[str]:
        """The tokens of so many new visitors."""
        return [self.get(f"{url}/log-in").raise_for_status().text for url in islice(cycle(self.urls), count)]

    def store(self, products: range, way: str) -> None:
        """Write the rows of `products` on the first host, in one batch. Pages will read them in this `way`."""
        self.get(f"{self.urls[0]}/store?start={products.start}&stop={products.stop}&way={way}").raise_for_status()

    def restart(self, *, keeps_folders: bool) -> None:
        """Stop and start each web host in turn, together with its replica."""
        for number, (_, environment) in enumerate(self._hosts):
            self.servers[number].terminate()
            self.servers[number].wait()
            home = Path(environment["TMPDIR"])
            eventually(lambda home=home: not replicas_in(home), TIMEOUT_S)
            if not keeps_folders and (home / "cache").exists():
                shutil.rmtree(home / "cache")
            self.servers[number] = self._launch(number)
            eventually(partial(self._is_up, f"{self.urls[number]}/readyz"), TIMEOUT_S)

    def get(self, url: str, token: str = "") -> httpx.Response:
        return self._client.get(url, headers={"Cookie": f"sessionid={token}", "Connection": "close"})

    def fill(self) -> None:
        """Read all products on each host."""
        for url in self.urls:
            self.get(f"{url}/fill").raise_for_status()

    def run(self, seconds: int, invalidations: float, *, batched: bool = False) -> Run:
        """Keep eight requests open on each host. Each invalidates so many products on average."""
        page = f"page?invalidations={invalidations}{'&batched=1' if batched else ''}"
        wrk = ["wrk", "--threads=1", "--connections=8", "--timeout=30", f"--duration={seconds}"]
        wrk += ["--script", str(_HERE / "visitors.lua")]
        loads_before = self.loads()
        commands = [[*wrk, f"{url}/{page}", "--", *self.tokens] for url in self.urls]
        clients = [subprocess.Popen(command, stdout=subprocess.PIPE) for command in commands]
        outputs = [client.communicate()[0].split() for client in clients]
        requests = sum(int(words[-2]) for words in outputs)
        failed = sum(int(words[-1]) for words in outputs)
        loads = self.loads() - loads_before
        return Run(requests / seconds, 1 - loads / (ON_A_PAGE * requests), failed)

    def loads(self) -> int:
        """How many products were loaded until now."""
        return self._loads.stat().st_size

    def round_trips(self) -> int:
        """How often the workers have asked their replicas until now."""
        return self._round_trips.stat().st_size

    def cpu_s(self) -> float:
        """The CPU time of the web servers, their workers, and the replicas or Redis."""
        servers = [psutil.Process(server.pid) for server in self.servers]
        pids = {each.pid for server in servers for each in (server, *server.children())}
        pids.update(replicas_in(self.folder), self._redis_pids, (each.pid for each in self._followed))
        return cpu_s_of(pids)

    def _start_redis(self, stack: ExitStack, backend: Backend) -> dict[str, str]:
        """Start the servers, and return the variables of a host."""
        if backend is Backend.PLAIN_REDIS:
            return {"SITE_REDIS": f"redis://127.0.0.1:{self._route(_port_of(self._add_redis(stack)))}"}
        shown, key = certificate(self.folder)
        # These options replace the certificate of each server, so that the replica trusts its primary.
        options = ["--appendonly", "yes", "--tls-cert-file", shown, "--tls-key-file", key, "--tls-ca-cert-file", shown]
        port = _port_of(self._add_redis(stack, *options, tls=True))
        replica = self._add_redis(stack, *options, "--replicaof", "127.0.0.1", str(port), tls=True)
        eventually(lambda: replica.info("replication")["master_link_status"] == "up", TIMEOUT_S)
        # redis-py would otherwise read all certificates of the system for each connection.
        return {"SITE_REDIS": f"rediss://localhost:{self._route(port)}", "SSL_CERT_FILE": shown}

    def _add_redis(self, stack: ExitStack, *options: str, tls: bool = False) -> Any:
        client = stack.enter_context(redis_server("--bind", "127.0.0.1", *options, tls=tls))
        self._redis_pids.append(client.info("server")["process_id"])
        return client

    def _start_followed(self, stack: ExitStack, hosts: int) -> list[dict[str, str]]:
        """Start the replicas, and return the variables of each web host."""
        replicas = in_production(self.folder, _FOLLOWED, self._route)
        for variables in replicas:
            command = [sys.executable, "-m", "crdtcache", "serve"]
            quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
            replica = stack.enter_context(subprocess.Popen(command, env={**os.environ, **variables}, **quiet))
            stack.callback(replica.terminate)
            self._followed.append(replica)
        return [following(self.folder, replicas[0]) for _ in range(hosts)]

    def _add_host(self, framework: str, workers: int, variables: dict[str, str]) -> None:
        port = free_port()
        options = [f"--workers={workers}", "--log-level=error"]
        command = [sys.executable, "-m", *SERVERS[framework].format(port).split(), *options]
        tallies = {"SITE_LOADS": str(self._loads), "SITE_ROUND_TRIPS": str(self._round_trips)}
        self._hosts.append((command, {**os.environ, **variables, **tallies}))
        self.urls.append(f"http://127.0.0.1:{port}")
        self.servers.append(self._launch(-1))

    def _launch(self, number: int) -> subprocess.Popen[bytes]:
        command, environment = self._hosts[number]
        return subprocess.Popen(command, cwd=_HERE.parents[2], env=environment)

    def _is_up(self, url: str) -> bool:
        try:
            return self.get(url).is_success
        except httpx.TransportError:
            return False

    def _stop(self) -> None:
        for server in self.servers:
            server.terminate()
        for server in self.servers:
            server.wait()
        eventually(lambda: not replicas_in(self.folder), TIMEOUT_S)


def _port_of(client: Any) -> int:
    return client.get_connection_kwargs()["port"]


def cpu_s_of(pids: Iterable[int]) -> float:
    """The CPU time of these processes together."""
    return sum(time.clock_gettime(-8 * pid - 6) for pid in pids)  # the ids of clock_getcpuclockid(3)


def in_production(folder: Path, count: int, route: Route = _directly) -> list[dict[str, str]]:
    """The variables of each host, as in docs/production.md. Processes with the same TMPDIR form a host."""
    ports = [free_port() for _ in range(count)]
    addresses = [f"127.0.0.1:{route(port)}" for port in ports]
    url = f"crdtcache://:{secrets.token_urlsafe(32)}@{','.join(addresses)}/bench?preset=production"
    hosts = []
    for port, address in zip(ports, addresses, strict=True):
        home = tempfile.mkdtemp(dir=folder)
        own = f"path={home}/cache&listen=127.0.0.1:{port}&advertise={address}"
        hosts.append({"TMPDIR": home, "CRDTCACHE_URL": f"{url}&{own}"})
    return hosts


def following(folder: Path, replica: dict[str, str]) -> dict[str, str]:
    """The variables of a new host that only follows the cluster of a host with the variables `replica`."""
    url = replica["CRDTCACHE_URL"].partition("&path=")[0]
    return {"TMPDIR": tempfile.mkdtemp(dir=folder), "CRDTCACHE_URL": url, "CRDTCACHE_FOLLOW": "true"}
