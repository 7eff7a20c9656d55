"""Clients of one node's ports, as programs in other languages and a browser are."""

import json
import random
from urllib.request import urlopen

import redis

__all__ = ["PORTS", "Clients"]

PORTS = {"resp": "127.0.0.1:6379", "http": "127.0.0.1:2739"}
"""Arguments of a node that has a network namespace of its own."""


class Clients:
    """A Redis client that writes, and a dashboard that stays open. They run in threads."""

    def __init__(self, seed: str, spread: int) -> None:
        self._rng = random.Random(f"clients of {seed}")
        self._spread = spread
        self._redis = redis.Redis.from_url(f"redis://{PORTS['resp']}", socket_timeout=30, decode_responses=True)

    def write(self) -> int:
        """Make one request. Returns how much it has added to the counter `hits`."""
        key, dice = f"k:{self._rng.randrange(self._spread)}", self._rng.random()
        if dice < 0.3:
            self._redis.incr("hits")
            return 1
        if dice < 0.4:
            self._redis.delete(key)
        elif dice < 0.6:
            self._redis.get(key)
        else:
            self._redis.set(key, f"by a client {self._rng.random()}")
        return 0

    def look(self) -> None:
        """Do what the open dashboard does all the time. Raises if the answer has no numbers."""
        with urlopen(f"http://{PORTS['http']}/live", timeout=30) as answer:
            assert json.load(answer)["stats"]["live"] >= 0
