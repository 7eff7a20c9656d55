"""The states in which `pages` measures the hosts of a site, and the rows that lead there."""

import random
import time

from tests.bench.service.deployment import Deployment

STATES = {
    "imported": "the rows were just written, and no page has read them",
    "restarted": "each host has just restarted from its folder",
    "joined": "each host has just joined with an empty folder",
    "full": "the cache is full, and 500 other rows a second are overwritten",
}
_BATCH = 1_000
_FILLERS = range(10_000_000, 10_250_000)  # they alone fill the default `max_bytes`
_OVERWRITTEN = _FILLERS[-30_000:]  # these stay in memory beside 150,000 rows, so their writes evict none of those
_WRITTEN_AT_ONCE = 50
_LONGEST_SETTLING_S = 10


def import_rows(site: Deployment, way: str, rows: range, state: str) -> None:
    """Write `rows`. For a full cache, other rows come before them, and enough writes after them to turn the ring."""
    # The keys of further evicted fillers would take the room of the first rows, which are the most popular.
    fillers = _FILLERS[min(len(rows), len(_FILLERS) - len(_OVERWRITTEN)) :]
    imports = [fillers, rows, _OVERWRITTEN] if state == "full" else [rows]
    for products in imports:
        for start in range(0, len(products), _BATCH):
            site.store(products[start : start + _BATCH], way)


def overwrite_some(site: Deployment, way: str) -> None:
    """The writes of a tenth of a second in the state "full"."""
    start = random.randrange(len(_OVERWRITTEN) - _WRITTEN_AT_ONCE)
    site.store(_OVERWRITTEN[start : start + _WRITTEN_AT_ONCE], way)


def enter(site: Deployment, state: str) -> None:
    """Bring a site on crdtcache into `state`, after its import."""
    if state in ("restarted", "joined"):
        settle([site])
        site.restart(keeps_folders=state == "restarted")


def settle(sites: list[Deployment]) -> None:
    """Wait until the disks have saved and all workers have started, but at most for ten seconds."""
    idle_share = 0.02 * sum(len(site.urls) + 1 for site in sites)
    for _ in range(_LONGEST_SETTLING_S):
        before_s = sum(site.cpu_s() for site in sites)
        time.sleep(1)
        if sum(site.cpu_s() for site in sites) - before_s < idle_share:
            return
