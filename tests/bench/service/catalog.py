"""The products of the site. At full load, loading one costs next to nothing, so that only the cache is measured."""

from __future__ import annotations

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

_POPULARITY = list(accumulate((product + 1) ** -0.9 for product in PRODUCTS))


def popular(count: float) -> list[int]:
    """So many products on average, by Zipf's law."""
    return random.choices(PRODUCTS, cum_weights=_POPULARITY, k=int(count + random.random()))


def key_of(product: int) -> str:
    return f"product:{product}"


def load(product: int) -> dict[str, Any]:
    """A row of 1 kB. Each load adds a byte to a file, whose size gives the hit ratio of all workers."""
    os.write(_loads_file(), b".")
    return {"sku": product, "title": f"Product {product}", "sizes": ["S", "M"], "about": random.randbytes(470).hex()}


def query(product: int) -> dict[str, Any]:
    """`load`, with the CPU time of a quick query."""
    end_s = time.thread_time() + QUERY_S
    while time.thread_time() < end_s:
        pass
    return load(product)


def listed(parameters: Any) -> tuple[list[int], int]:
    """The products that a request names, and their time to live."""
    return list(map(int, parameters["products"].split(","))), int(parameters["ttl"])


def render(user: object, rows: list[dict[str, Any]]) -> str:
    return f"For {user}: {', '.join(row['title'] for row in rows)}"


@cache
def _loads_file() -> int:
    return os.open(os.environ["SITE_LOADS"], os.O_WRONLY | os.O_APPEND)
