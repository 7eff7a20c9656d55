"""A service as in the README: a global node, and a decorated function."""

from dataclasses import dataclass

import fake_database

from crdtcache import Node

cache = Node.from_env().start()
cache.wait_ready()


@dataclass
class Profile:
    name: str


@cache.cached(ttl="1h", key="profile:{user}")
def load_profile(user: int) -> Profile:
    return Profile(fake_database.name_of(user))


def rename(user, name):
    fake_database.names[user] = name
    load_profile.invalidate(user)
