"""Hosts of one production site on loopback addresses, whose workers compute what the test tells them. Linux only."""

import json
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from tests.ports import free_port
from tests.system.followers.support import replicas_in
from tests.waiting import eventually

PROGRAM = """
import sys
if sys.argv[2] == "gevent":
    from gevent import monkey
    monkey.patch_all()
import asyncio, json, logging, select, crdtcache
from crdtcache.contrib.middleware import CrdtCacheASGI, CrdtCacheWSGI
from crdtcache.contrib.sessions import Sessions
logging.disable(logging.WARNING)
cache = crdtcache.connect(sys.argv[1], ttl="1h")
sessions = Sessions(cache)
app = CrdtCacheWSGI(lambda environ, _: [environ["view"]()], timeout=30)  # a busy machine may be late
def post(view):
    return list(app({"REQUEST_METHOD": "POST", "PATH_INFO": "/", "view": view}, None))[0]
async def apost(view):
    async def serve(scope, receive, send):
        results.append(await view())
        await send({"type": "http.response.start", "status": 200})
    results = []
    scope = {"type": "http", "method": "POST", "path": "/"}
    await CrdtCacheASGI(serve, timeout=30)(scope, None, lambda _: asyncio.sleep(0))
    return results[0]
async def visit_until_away(token, tasks):
    async def visit(number):
        visits = 0
        while not (visits and cache.status()["host"]["neighbour"]):
            visits += 1
            await apost(lambda: cache.aset(f"visits:{number}", visits))
            assert await sessions.aget(token) == {"user": 7}
        return visits
    return await asyncio.gather(*map(visit, range(tasks)))
def takes(name):
    try:
        with cache.lock(name, ttl=20, timeout=10):
            return True
    except crdtcache.LockError:
        return False
while select.select([0], [], []) and (line := sys.stdin.readline()):  # under gevent, `select` lets other greenlets run
    try:
        result = eval(line)
        print(json.dumps(asyncio.run(result) if asyncio.iscoroutine(result) else result, default=str), flush=True)
    except Exception as error:
        print(json.dumps({"raised": repr(error)}), flush=True)
cache.close()
"""


class SiteWorker:
    """A process that has called `connect()`. `tree` is the folder of another release."""

    def __init__(self, url: str, folder: Path, *, concurrency: str, tree: Path | None) -> None:
        env = {"TMPDIR": str(folder), "PYTHONPATH": str(tree or Path(__file__).parents[3])}
        command = [sys.executable, "-P", "-c", PROGRAM, url, concurrency]
        self.process = subprocess.Popen(command, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def __call__(self, expression: str) -> Any:
        """The value of a Python expression there, in which `cache` is the node."""
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        print(expression, file=self.process.stdin, flush=True)
        return json.loads(self.process.stdout.readline())

    @property
    def neighbour(self) -> str:
        """The replica of another host that it follows, or ""."""
        return str(self("cache.status()['host']['neighbour']"))

    def is_ready_at_home(self) -> bool:
        """Whether it follows the replica of its own host, and that is ready."""
        return bool(self("cache.wait_ready(0.01)")) and not self.neighbour


class Site:
    """The hosts are numbered from 0. Each has a disk, unless `has_disks` is false."""

    def __init__(self, folder: Path, hosts: int, *, has_disks: bool) -> None:
        port = free_port()
        self.addresses = [f"127.0.0.{2 + number}:{port}" for number in range(hosts)]
        self.workers: list[SiteWorker] = []
        self._folder = folder
        self._has_disks = has_disks
        self.secret = os.urandom(20).hex()  # that of the workers that start from now on

    def worker(self, host: int, *, concurrency: str = "threads", tree: Path | None = None) -> SiteWorker:
        """Start a worker, without waiting for it."""
        folder = self._folder / str(host)
        folder.mkdir(exist_ok=True)
        url = f"crdtcache://:{self.secret}@{','.join(self.addresses)}/shop?preset=production"
        url += f"&listen={self.addresses[host]}" + f"&path={folder}/cache" * self._has_disks
        self.workers.append(SiteWorker(url, folder, concurrency=concurrency, tree=tree))
        return self.workers[-1]

    def await_ready(self, *workers: SiteWorker) -> None:
        """Wait until each of `workers`, by default all, is ready and knows the replicas of all hosts."""
        for worker in workers or self.workers:
            assert worker("cache.wait_ready(60)") is True
            # `peers` would ask the replica. After a kill, the worker has only the list that it was last sent.
            linked = "sum(bool(peer.address) and peer.connected for peer in cache._members())"
            eventually(lambda worker=worker, linked=linked: worker(linked) == len(self.addresses))

    def replica(self, host: int) -> int:
        """The pid of a host's replica; 0 while a new one has not written it into the host lock."""
        (lock,) = (self._folder / str(host)).glob("crdtcache-*/host-*.lock")
        _, _, end = lock.read_text().rpartition("replica-")
        return int(end.partition("-")[2] or 0)

    def replicas(self, host: int) -> list[int]:
        """The pids of a host's replica, and of a predecessor that still hands over."""
        return list(replicas_in(self._folder / str(host)))

    def kill_and_hold(self, host: int) -> int:
        """Kill a replica, and stop its successor before that serves. Returns the pid to continue."""
        folder = self._folder / str(host)
        former = eventually(lambda: self.replica(host))
        os.kill(former, signal.SIGKILL)
        eventually(lambda: [pid for pid in replicas_in(folder) if pid != former and _has_loaded_package(pid)])
        (successor,) = (pid for pid in replicas_in(folder) if pid != former and _has_loaded_package(pid))
        os.kill(successor, signal.SIGSTOP)
        return successor


def _has_loaded_package(pid: int) -> bool:
    """False for the process that only forks the replica, and whose end a worker awaits."""
    with suppress(OSError):
        return "msgpack" in Path(f"/proc/{pid}/maps").read_text()
    return False


@contextmanager
def site(hosts: int = 2, *, has_disks: bool = True) -> Iterator[Site]:
    """A site without workers. All its processes are killed at the end."""
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        made = Site(Path(folder), hosts, has_disks=has_disks)
        try:
            yield made
        finally:
            for worker in made.workers:
                worker.process.kill()
                worker.process.communicate()
            for pid in replicas_in(Path(folder)):
                with suppress(OSError):
                    os.kill(pid, signal.SIGKILL)
