"""Takes the site through the outages of its database, while clients request its pages and rows without a pause."""

import http.client
import json
import os
import random
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import NamedTuple

from crdtcache.storage.saving.folder_lock import LOCK
from tests.bench.outage.database import ITEMS, Database
from tests.bench.service.deployment import in_production
from tests.ports import free_port
from tests.waiting import eventually

PATHS = [f"/{route}/{item}" for route in ("row", "page-of-a-row", "page-for-readers") for item in range(ITEMS)]
FAULTS = ("refusing", "silent", "full")
_CLIENTS = 16
_CALM_S = 6  # longer than the TTL
_TIMEOUT_S = 120


class Outage(NamedTuple):
    fault: str
    hosts: int
    failures: list[str]
    #: Requests a second.
    rate_before: float
    rate: float
    #: The time from its end to the last answer with an old edition.
    recovery_s: float


def _get(connection: http.client.HTTPConnection, path: str) -> tuple[int, bytes]:
    """As browsers and proxies do, it repeats the request once if the server has closed a kept connection.

    uvicorn does that if the rollback of a request's session times out, after the response.
    """
    is_kept = connection.sock is not None
    try:
        connection.request("GET", path, headers={"Host": "shop.test"})
        answer = connection.getresponse()
    except ConnectionError:
        connection.close()
        if not is_kept:
            raise
        return _get(connection, path)
    return answer.status, answer.read()


class Host:
    """A worker and its replica, in the set-up of production."""

    def __init__(self, stack: ExitStack, name: str, variables: dict[str, str], database: Database) -> None:
        self.port = free_port()
        self._home = Path(variables["TMPDIR"])
        self._replica = 0
        command = [sys.executable, "-m", "tests.bench.outage.site", name, str(self.port), str(database.port)]
        variables["CRDTCACHE_URL"] += f"&region={name[:2]}"
        self._worker = stack.enter_context(subprocess.Popen(command, env=os.environ | variables))
        stack.callback(self.kill)

    def connect(self) -> http.client.HTTPConnection:
        return http.client.HTTPConnection("127.0.0.1", self.port, timeout=_TIMEOUT_S)

    def is_ready(self) -> bool:
        with suppress(ConnectionError), closing(self.connect()) as connection:
            if _get(connection, "/readyz")[0] == 200:
                self._replica = json.loads(next(self._home.glob(f"cache/**/{LOCK}")).read_text())["pid"]
        return self._replica > 0

    def kill(self) -> None:
        self._worker.kill()
        if self._replica:
            os.kill(self._replica, signal.SIGKILL)
            self._replica = 0


class Clients:
    """Each client sends its requests to random `hosts`, as through a load balancer."""

    def __init__(self, stack: ExitStack, hosts: list[Host], database: Database) -> None:
        self.failures: list[str] = []
        self.answers = [0] * _CLIENTS
        #: For each host and path, the last edition that it has shown.
        self.editions = {(host, path): -1 for host in hosts for path in PATHS}
        self.last_old_s = 0.0
        self._database = database
        self._stop = threading.Event()
        for number in range(_CLIENTS):
            thread = threading.Thread(target=self._browse, args=(number, hosts))
            thread.start()
            stack.callback(thread.join)
        stack.callback(self._stop.set)

    def _browse(self, number: int, hosts: list[Host]) -> None:
        with ExitStack() as stack:
            connections = {host: stack.enter_context(closing(host.connect())) for host in hosts}
            while not self._stop.is_set():
                host, path = random.choice(hosts), random.choice(PATHS)
                try:
                    status, body = _get(connections[host], path)
                except (OSError, http.client.HTTPException) as error:
                    status, body = 0, repr(error).encode()
                if status != 200:
                    self.failures.append(f"{path}: {status} {body!r}")
                    connections[host].close()
                    continue
                self.answers[number] += 1
                self.editions[host, path] = int(body)
                if int(body) < self._database.edition:
                    self.last_old_s = time.monotonic()

    def are_current(self) -> bool:
        return min(self.editions.values()) == self._database.edition

    def rate(self, seconds: float) -> float:
        before, began_s = sum(self.answers), time.monotonic()
        time.sleep(seconds)
        return (sum(self.answers) - before) / (time.monotonic() - began_s)


def outages(seconds: float, faults=FAULTS) -> Iterator[Outage]:
    """Each of `faults` for `seconds`, and then each again after one host was killed."""
    with ExitStack() as stack:
        database = Database(stack)
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True)))
        names = ["eu-1", "eu-2", "us-1", "us-2"]
        hosts = [Host(stack, *each, database) for each in zip(names, in_production(folder, 4), strict=True)]
        for host in hosts:
            eventually(host.is_ready, _TIMEOUT_S)
        yield from _under_load(hosts, database, seconds, faults)
        hosts.pop().kill()
        yield from _under_load(hosts, database, seconds, faults)


def _under_load(hosts: list[Host], database: Database, seconds: float, faults) -> Iterator[Outage]:
    with ExitStack() as stack:
        clients = Clients(stack, hosts, database)
        eventually(clients.are_current, _TIMEOUT_S)
        for fault in faults:
            rate_before = clients.rate(max(_CALM_S, seconds / 3))
            with getattr(database, fault)():
                rate = clients.rate(seconds)
            ended_s = time.monotonic()
            database.publish()
            eventually(clients.are_current, _TIMEOUT_S)
            failures, clients.failures = clients.failures, []
            yield Outage(fault, len(hosts), failures, rate_before, rate, max(0.0, clients.last_old_s - ended_s))
