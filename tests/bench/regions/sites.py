"""The application in one worker, in each set-up.

The rivals are set up as a careful team would. They keep their connections, read session and row in one command, store
loaded rows in the background, and pay for no TLS and no sliding expiry. With write-through, loads use SET NX.
"""

import logging
import os
import pickle
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from multiprocessing.connection import Connection
from typing import NamedTuple

import redis

from crdtcache import Node
from tests.bench.measure import OURS
from tests.bench.regions import names
from tests.bench.regions.traffic import Request
from tests.bench.regions.world import ANY, EU, HERE, World, row_of
from tests.bench.warming import warm

TIMEOUT_S = 60
_SESSION = {"user": 42, "language": "en", "csrf": "x" * 32, "cart": [1, 2, 3]}


class Done(NamedTuple):
    """A served request, with the `version` of its row; None if it failed. `changed`: when a write was committed."""

    request: Request
    began: float
    ms: float
    version: int | None
    changed: float | None


class Site:
    """A worker. A subclass has `open`, `close`, `fill`, `use`, `log_in`, `read` and `change`."""

    workers = 2  # on each host
    servers: tuple[int, ...] = ()  # the regions that have a Redis

    def __init__(self, world: World, region: int) -> None:
        self.world, self.region, self.queries = world, region, []

    def work(self, pipe: Connection, folder: str) -> None:
        """Call the methods that the parent names, and send it their results."""
        os.environ["TMPDIR"] = os.environ["XDG_RUNTIME_DIR"] = tempfile.tempdir = folder  # the workers of one host
        os.setsid()  # as a replica process does, so that the scheduler treats all processes alike
        logging.disable(logging.WARNING)
        self.pool = ThreadPoolExecutor(64)
        pipe.send(self.open())
        with suppress(EOFError):
            while True:
                method, *arguments = pipe.recv()
                pipe.send(getattr(self, method)(*arguments))

    def serve(self, began: float, requests: list[Request]) -> tuple[list[Done], int]:
        """Begin each request at its time. Returns them, and how often the database was read."""
        self.queries, running = [], []
        for request in sorted(requests):
            time.sleep(max(0, began + request.at - time.monotonic()))
            running.append(self.pool.submit(self._serve, request))
        return [each.result() for each in running], len(self.queries)

    def _serve(self, request: Request) -> Done:
        began, version, changed = time.monotonic(), None, None
        with suppress(redis.RedisError):
            if request.kind == "log-in":
                version = 0 if self.log_in(f"{request.user}-{began}") else None
            elif request.kind == "read":
                version = self.read(request.user, request.row)["version"]
            else:
                self.read(request.user, None)
                version, changed = self.change(request.row)
        return Done(request, began, 1_000 * (time.monotonic() - began), version, changed)

    def load(self, row: int) -> dict[str, object]:
        """Read a row of the database. Row 0 stands for the user of a session that the cache has lost."""
        self.queries.append(row)
        return self.world.query(self.region, row)

    def update(self, row: int) -> tuple[dict[str, object], float]:
        """Change a row of the database. Returns it, and the time from which a read of the former row is stale."""
        return self.world.query(self.region, row, update=True), time.monotonic()


class Invalidating(Site):
    """`cached`, `invalidate` and the manual's sessions, with one replica process for each host."""

    def open(self) -> None:
        self.node = node = self.start(Node(**self.settings()))
        self.sessions = node.namespace("session", ttl="30m", sliding=True)
        self.row = node.cached(ttl="1h", key="row:{row}")(self.load)

    def settings(self) -> dict[str, object]:
        """The arguments of this worker's node."""
        seeds = [f"{HERE}:{port}" for port in self.world.relays[ANY]]
        return {
            "peers": seeds,
            "secret": self.world.secret,
            "one_copy_per_host": "process",
            "region": names.REGIONS[self.region],
            "listen": f"{HERE}:{self.world.ports[self.region]}",
            "advertise": seeds[self.region],
        }

    def start(self, node: Node) -> Node:
        """Start `node`, show its replica to the relay, and wait until it is ready."""
        node.start(TIMEOUT_S)
        self.world.replica_pids[self.region] = int(node.status()["host"]["full_node"].rpartition("-")[2])
        assert node.wait_ready(TIMEOUT_S)
        return node

    def close(self) -> None:
        self.node.close()

    def fill(self, rows: list[int], users: range) -> None:
        warm(self.node, {f"row:{row}": row_of(row) for row in rows}, "1h")
        for user in users:
            self.sessions.set(str(user), _SESSION, tags=[f"session:{user}"])
        assert self.node.wait_replicated(to="all", timeout=TIMEOUT_S)

    def use(self, rows: set[int]) -> None:
        self.node.get_many([f"row:{row}" for row in rows])

    def log_in(self, user: object) -> bool:
        is_stored = self.sessions.set(str(user), _SESSION, tags=[f"session:{user}"])
        return bool(is_stored) and self.node.wait_replicated(to="region", timeout=1, skip_stalled=True).ok

    def read(self, user: int, row: int | None) -> dict[str, object] | None:
        if self.sessions.fetch(str(user)) is None:
            self.load(0)
            self.log_in(user)
        return row and self.row(row)

    def change(self, row: int) -> tuple[int, float]:
        updated, changed = self.update(row)
        self.row.invalidate(row)
        return updated["version"], changed


class Refreshing(Invalidating):
    """The recipe of the regions guide: the function that changes a row is decorated with `writes`."""

    def change(self, row: int) -> tuple[int, float]:
        return self.save(row, times := [])["version"], times[0]

    def open(self) -> None:
        super().open()

        @self.node.writes("row:{row}")
        def save(row: int, times: list[float]) -> dict[str, object]:
            updated, changed = self.update(row)
            times.append(changed)
            return updated

        self.save = save


class Planted(Invalidating):
    """A planted fault: no invalidations. It tests the check for stale rows, and its reads are the floor."""

    def change(self, row: int) -> tuple[int, float]:
        updated, changed = self.update(row)
        return updated["version"], changed


class Replicas(Site):
    """Cache-aside on a primary in eu, which takes the writes, and a read replica in each other region."""

    servers = (0, 1, 2)
    loads_overwrite = True

    def open(self) -> None:
        self.writes = self._client(EU)
        self.reads = self._client(self.region) if self.region != EU and self.region in self.servers else self.writes
        end = time.monotonic() + TIMEOUT_S
        while self.reads.info("replication").get("master_link_status") == "down":
            assert time.monotonic() < end, "the replica has not reached its primary"
            time.sleep(0.05)

    def _client(self, region: int) -> redis.Redis:
        port = self.world.ports[region] if region == self.region else self.world.relays[self.region][region]
        client = redis.Redis(HERE, port, protocol=2, socket_timeout=5)
        pool = client.connection_pool
        for connection in list(self.pool.map(lambda _: pool.get_connection(), range(10))):
            pool.release(connection)
        return client

    def close(self) -> None:
        self.reads.close()

    def fill(self, rows: list[int], users: range) -> None:
        with self.writes.pipeline(transaction=False) as batch:
            for row in rows:
                batch.set(f"row:{row}", pickle.dumps(row_of(row)), ex=3_600)
            for user in users:
                batch.set(f"session:{user}", pickle.dumps(_SESSION), ex=1_800)
            batch.execute()

    def use(self, rows: set[int]) -> None:
        self.reads.mget([f"row:{row}" for row in rows])

    def log_in(self, user: object) -> bool:
        return self.writes.set(f"session:{user}", pickle.dumps(_SESSION), ex=1_800)

    def read(self, user: int, row: int | None) -> dict[str, object] | None:
        session, *found = self.reads.mget([f"session:{user}", f"row:{row}"][: 2 if row else 1])
        if not (session and pickle.loads(session)):
            self.load(0)
            self.pool.submit(self.log_in, user)
        if not row or found[0]:
            return row and pickle.loads(found[0])
        loaded = self.load(row)
        self.pool.submit(self.writes.set, f"row:{row}", pickle.dumps(loaded), ex=3_600, nx=not self.loads_overwrite)
        return loaded

    def change(self, row: int) -> tuple[int, float]:
        updated, changed = self.update(row)
        self.writes.delete(f"row:{row}")
        return updated["version"], changed


class WriteThrough(Replicas):
    """The same replicas, and a change stores the new row."""

    loads_overwrite = False

    def change(self, row: int) -> tuple[int, float]:
        updated, changed = self.update(row)
        self.writes.set(f"row:{row}", pickle.dumps(updated), ex=3_600)
        return updated["version"], changed


class Central(Replicas):
    """One Redis in eu."""

    servers = (EU,)


SITES = {
    OURS: Invalidating,
    names.RECIPE: Refreshing,
    names.REPLICAS: Replicas,
    names.WRITE_THROUGH: WriteThrough,
    names.CENTRAL: Central,
    names.PLANTED: Planted,
}
