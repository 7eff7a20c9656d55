"""The Prometheus metrics of a whole host: usage by function and key prefix, and workers that did not answer."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any, Final

from crdtcache.network.control_client import ask_workers
from crdtcache.server.http.metrics import Metric
from crdtcache.telemetry.usage.labels import GAUGES, Labels

_HELP: Final = {
    "keys": "Values in the memory of the host's fullest replica",
    "bytes": "Memory of values and index in the host's fullest replica",
    "hits": "Lookups on this host that found a value in memory",
    "misses": "Lookups on this host that found none",
    "fetched": "Misses whose value then came from a disk or another node",
    "writes": "Writes, deletes and touches of all nodes that a replica of this host has applied",
    "evictions": "Values that a replica of this host has evicted",
    "load_seconds": "Time that cached functions and loaders have run on this host",
}


class HostMetrics:
    """Scrapes one node and its peers on this host. `ask`: as in `app.web_app`."""

    def __init__(self, ask: Callable[[dict[str, Any]], dict[str, Any]]) -> None:
        self._ask = ask
        self._labels = Labels()
        self._lock = threading.Lock()

    def scrape(self) -> tuple[list[dict[str, Any]], list[Metric]]:
        """The status of each node, the own one first, and the metrics of the host. It blocks."""
        request = {"do": "status", "usage": True}
        # One scrape at a time. Counters grow by the difference between reports, so reports out of order would count
        # events twice.
        with self._lock:
            own = self._ask(request)
            answers, missing = ask_workers(own, request)
            nodes = [own, *answers.values()]
            reports = {(node["pid"], node["name"]): node.get("usage", ()) for node in nodes}
            rows = self._labels.update(reports, missing.values())
        text = "Workers of this host that run, but did not answer this scrape"
        found = [Metric("crdtcache_workers_missing", "gauge", text, [({}, len(missing))])]
        for figure, text in _HELP.items():
            name, kind = (figure, "gauge") if figure in GAUGES else (f"{figure}_total", "counter")
            samples = [({"prefix": label}, row[figure]) for label, row in rows.items()]
            found.append(Metric(f"crdtcache_prefix_{name}", kind, f"{text}, by function or prefix (estimate)", samples))
        return nodes, found
