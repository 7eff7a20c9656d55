"""Sessions in use survive a heal and the crash of a region, in full caches of the production set-up."""

import pytest

from crdtcache.contrib.sessions import Sessions
from crdtcache.testing import Simulation, sleep

pytestmark = pytest.mark.slow
USERS = list(range(15))


def log_in(cache):
    return [Sessions(cache).log_in(user) for user in USERS]


def users_of(cache, tokens):
    return [session["user"] for session in map(Sessions(cache).get, tokens) if session]


def crawl(cache, first):
    cache.set_many(dict.fromkeys(range(first, first + 150), bytes(200)))


def simulation(**limits):
    return Simulation(lambda cache: cache, 2, regions=["near", "far"], one_copy_per_host="process", **limits)


@pytest.mark.sampled
@pytest.mark.parametrize("restarts", [False, True])
def test_a_heal_ends_only_the_session_that_was_logged_out(restarts):
    with simulation(path="disk", max_bytes=400_000) as sim:
        sim.fault("cut", "far", 50)
        sleep(8)
        tokens = sim.call(log_in, at="near")
        sleep(2)
        sim.call(lambda cache: Sessions(cache).log_out(tokens[0]), at="far")
        for first in range(0, 2_400, 150):
            sim.call(crawl, first, at="far")
            sleep(1)
        assert sim.call(lambda cache: cache.version(0), at="far") is None, "no key was forgotten"
        if restarts:
            sim.fault("crash", "far", 1)
        sim.settle()
        for region in ("near", "far"):
            assert sim.call(users_of, tokens, at=region) == USERS[1:]


def test_the_region_that_is_left_keeps_the_sessions_until_their_users_come():
    with simulation(maxsize=100) as sim:
        tokens = sim.call(log_in, at="near")
        sleep(2)
        sim.fault("crash", "near", 60)
        for first in range(0, 450, 150):
            sim.call(crawl, first, at="far")
            sleep(3)
        assert sim.call(users_of, tokens, at="far") == USERS
