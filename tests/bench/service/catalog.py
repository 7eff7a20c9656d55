"""The products of the site. At full load, loading one costs next to nothing, so that only the cache is measured."""

import os
import random
import time
from functools import cache
from itertools import accumulate
from typing import Any

PRODUCTS = range(5_000)
ON_A_PAGE = 10
TTL_S = 3_600
SHORT_TTL_S = 2
QUERY_S = 0.001
REDIS_URL = os.environ.get("SITE_REDIS")
SESSION_TTL_S = int(os.environ.get("SITE_SESSION_TTL_S", TTL_S))
SAVES_EVERY_REQUEST = "SITE_SAVES_EVERY_REQUEST" in os.environ  # of Django's sessions


def popular(count: float, products: range = PRODUCTS) -> list[int]:
    """So many products on average, by Zipf's law."""
    return random.choices(products, cum_weights=_popularity(len(products)), k=int(count + random.random()))


@cache
def _popularity(count: int) -> list[float]:
    return list(accumulate(rank**-0.9 for rank in range(1, count + 1)))


def key_of(product: int) -> str:
    return f"product:{product}"


def load(product: int) -> dict[str, Any]:
    """Each load adds a byte to a file, whose size gives the hit ratio of all workers."""
    os.write(_tally("SITE_LOADS"), b".")
    return row_of(product)


def row_of(product: int) -> dict[str, Any]:
    """A row of 1 kB."""
    return {"sku": product, "title": f"Product {product}", "sizes": ["S", "M"], "about": random.randbytes(470).hex()}


def query(product: int) -> dict[str, Any]:
    """`load`, with the CPU time of a quick query."""
    end_s = time.thread_time() + QUERY_S
    while time.thread_time() < end_s:
        pass
    return load(product)


def listed(parameters: Any) -> tuple[list[int], int]:
    """The products that a request names, and the time to live of the first. Only that one may be missed."""
    return list(map(int, parameters["products"].split(","))), int(parameters["ttl"])


def to_store(parameters: Any) -> dict[str, dict[str, Any]]:
    """The rows that a request of an import names, by their keys."""
    return {key_of(product): row_of(product) for product in range(int(parameters["start"]), int(parameters["stop"]))}


def count_round_trips() -> None:
    """Add a byte to a file for each frame in which this worker asks its replica for answers."""
    from crdtcache.followers.protocol.calls import Calls

    take = Calls.take

    def take_and_count(calls: Calls, sent: int, now_ns: int) -> Any:
        requests = take(calls, sent, now_ns)
        if requests:
            os.write(_tally("SITE_ROUND_TRIPS"), b".")
        return requests

    Calls.take = take_and_count


def render(user: object, rows: list[dict[str, Any]]) -> str:
    return f"For {user}: {', '.join(row['title'] for row in rows)}"


@cache
def _tally(variable: str) -> int:
    return os.open(os.environ[variable], os.O_WRONLY | os.O_APPEND)
