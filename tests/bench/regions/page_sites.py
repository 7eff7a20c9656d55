"""A Django worker whose pages read their rows one by one, with `get`, a query and `set`, in each set-up."""

from __future__ import annotations

import pickle
import tempfile
import threading
import time
from typing import Any

from tests.bench.measure import OURS
from tests.bench.regions import names
from tests.bench.regions.sites import PATIENCE_S, Invalidating, Replicas, Site
from tests.bench.regions.world import EU, HERE

MEMORY_BYTES = 1_500_000  # of each region
_TTL_S = 3_600


class Pages(Site):
    """`open` sets `cache`, which has Django's `get`, `set` and `delete`."""

    workers = 1
    cache: Any

    def read(self, _user: int, rows: tuple[int, ...] | None) -> dict[str, object]:
        for row in rows or ():
            if self.cache.get(f"row:{row}") is None:
                self.cache.set(f"row:{row}", self.load(row))
        return {"version": 0}

    def change(self, row: int) -> tuple[int, float]:
        updated, changed = self.update(row)
        self.cache.delete(f"row:{row}")
        return updated["version"], changed

    def use_django(self, **alias: object) -> None:
        from django.conf import settings
        from django.core.cache import caches

        settings.configure(SECRET_KEY=self.world.secret, CACHES={"default": {"TIMEOUT": _TTL_S, **alias}})
        self.cache = caches["default"]


class NoDisk(Pages, Invalidating):
    """One replica process for each host, whose `max_bytes` also pays for its index."""

    def open(self) -> None:
        options = self.settings() | {"max_bytes": MEMORY_BYTES}
        self.use_django(BACKEND="crdtcache.contrib.django.CrdtCache", OPTIONS=options, READY_TIMEOUT=PATIENCE_S)
        self.start(self.cache.node)


class Production(NoDisk):
    """The production set-up. Its disk and its shared memory are not charged."""

    def settings(self) -> dict[str, object]:
        return super().settings() | {"path": tempfile.mkdtemp()}


class OnReplicas(Pages, Replicas):
    """redis-py reads from the near replica, and stores loaded rows at the primary in the background."""

    policy = "allkeys-lru"

    def open(self) -> None:
        super().open()
        self.cache = self

    def get(self, key: str) -> object:
        found = self.reads.get(key)
        return found and pickle.loads(found)

    def set(self, key: str, value: object) -> None:
        self.pool.submit(self.writes.set, key, pickle.dumps(value), ex=_TTL_S)

    def delete(self, key: str) -> None:
        self.writes.delete(key)


class Tuned(OnReplicas):
    """The primary evicts by frequency. It sees no reads of its replicas, so the workers report them with TOUCH."""

    policy = "allkeys-lfu"

    def open(self) -> None:
        super().open()
        self._hits: list[str] = []
        threading.Thread(target=self._report_hits, daemon=True).start()

    def get(self, key: str) -> object:
        found = super().get(key)
        if found and self.region != EU:
            self._hits.append(key)
        return found

    def _report_hits(self) -> None:
        while True:
            time.sleep(0.1)
            if keys := [self._hits.pop() for _ in range(len(self._hits))]:
                self.writes.touch(*keys)


class Stock(OnReplicas):
    """Django's own backend on the primary and the near replica. Its `set` waits for the primary."""

    def open(self) -> None:
        super().open()
        ports = [client.get_connection_kwargs()["port"] for client in (self.writes, self.reads)]
        urls = [f"redis://{HERE}:{port}" for port in ports]
        self.use_django(BACKEND="django.core.cache.backends.redis.RedisCache", LOCATION=urls)


SITES = {OURS: Production, names.NO_DISK: NoDisk, names.TUNED: Tuned, names.REPLICAS: OnReplicas, names.STOCK: Stock}
