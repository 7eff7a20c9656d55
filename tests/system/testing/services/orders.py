"""A service that can name its database in many ways. Each says "real" unless a test replaces it."""

import atexit
import sqlite3
import threading
import time
import uuid
from dataclasses import dataclass
from functools import lru_cache, partial
from pathlib import Path
from types import SimpleNamespace

from crdtcache import Node

cache = Node.from_env()
WORKER = uuid.uuid4().hex
STARTED = time.time()
DATABASE = "real"
CONFIG = {"databases": {"main": "real"}}
REPLICAS = ["real"]
state = SimpleNamespace(database="real")
connection = sqlite3.connect("real", check_same_thread=False)
atexit.register(connection.close)
connect = partial(str, "real")
client = None
mutex = threading.Lock()
seen = {}


class Declined(Exception):
    pass


@dataclass(frozen=True, slots=True)
class Settings:
    database: str = "real"


class Repository:
    def database(self):
        return "real"


def finder_of(name):
    return lambda: name


settings = Settings()
repository = Repository()
find = finder_of("real")


@lru_cache
def get_repository():
    return Repository()


def database():
    return "real"


@cache.cached(ttl="1h")
def cached_database():
    return "real"


def databases():
    with mutex:
        file = Path(connection.execute("PRAGMA database_list").fetchone()[2]).name
    values = {DATABASE, CONFIG["databases"]["main"], *REPLICAS, state.database, settings.database, client or "real"}
    return {*values, file, connect(), find(), repository.database(), database(), cached_database()}


def pay():
    try:
        return database()
    except Declined:
        return "declined"
