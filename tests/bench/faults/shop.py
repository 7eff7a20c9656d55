"""A service with sessions, permissions, ever new rows and one popular query."""

import random
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from crdtcache import Node
from crdtcache.contrib.sessions import Sessions
from crdtcache.testing import sleep

SESSION_S = 20
QUERY_S = 0.05


class Database:
    """The source of the popular query. While `timeouts_s` lasts, each query fails after the next of these times."""

    def __init__(self) -> None:
        self.timeouts_s: Iterator[float] = iter(())

    def menu(self, edition: str) -> str:
        if timeout_s := next(self.timeouts_s, 0):
            sleep(timeout_s)
            raise TimeoutError("the database does not answer")
        sleep(QUERY_S)
        return edition


def _query(ids: list[int], loaded: list[int]) -> dict[int, bytes]:
    loaded += ids
    return {each: random.Random(each).randbytes(600) for each in ids}


def _count_loads(function: Any, ids: range) -> int:
    loaded: list[int] = []
    assert len(function(ids, loaded)) == len(ids)
    return len(loaded)


class Shop:
    """One worker. Its reads return how many values they had to load."""

    def __init__(self, database: Database, cache: Node[Any, Any]) -> None:
        self._sessions = Sessions(cache, ttl=SESSION_S)
        self._menu = cache.cached(key="menu:{edition}", ttl="1h")(database.menu)
        self._roles = cache.cached_many(key="role:{}", ttl="1h", partition_ttl="5s", ignore=["loaded"])(_query)
        self._rows = cache.cached_many(key="row:{}", ttl="7d", ignore=["loaded"])(_query)

    def roles(self, ids: range) -> int:
        return _count_loads(self._roles, ids)

    def rows(self, ids: range) -> int:
        return _count_loads(self._rows, ids)

    def add_rows(self, ids: range) -> None:
        self.rows(ids)

    def menu(self, edition: str) -> None:
        with suppress(TimeoutError):
            self._menu(edition)

    def log_in(self, user: int) -> str:
        return self._sessions.log_in(user)

    def logged_out(self, tokens: list[str]) -> list[str]:
        return [token for token in tokens if self._sessions.get(token) is None]
