"""Flask-Caching's `delete_memoized` holds through a commit and a partition."""

import pytest

from tests.memory import MemoryCluster
from tests.system.contrib.test_middleware import flask
from tests.unit.loading.test_fills import elsewhere


def memoized(node, roles):
    cache = flask(node, WAIT=False)[1]

    @cache.memoize(timeout=3600)
    def role(user):
        return roles[user]

    return cache, role


@pytest.mark.parametrize("was_called", [False, True])
def test_the_reset_of_a_function_is_repeated_at_the_commit(alone, was_called):
    roles = {"ada": "admin"}
    cache, role = memoized(alone, roles)
    if was_called:
        role("ada")
    with alone.deferred():
        cache.delete_memoized(role)
        assert elsewhere(role, "ada") == "admin"
        roles["ada"] = "guest"
    assert role("ada") == "guest"
    roles["ada"] = "not read"
    assert role("ada") == "guest"


DELETES = {
    "delete_memoized": lambda cache, role: cache.delete_memoized(role, "ada"),
    "delete_many": lambda cache, role: cache.delete_many("other", role.make_cache_key(role.uncached, "ada")),
}


@pytest.mark.parametrize("delete", DELETES.values(), ids=DELETES)
@pytest.mark.parametrize("deleter", [0, 1])
def test_the_delete_of_a_result_holds_whichever_version_wins_after_a_partition(deleter, delete):
    roles = {"ada": "admin", "bob": "admin"}
    with MemoryCluster(2) as cluster:
        hosts = [memoized(node, roles) for node in cluster]
        cluster.cut(0, 1)
        for _, role in hosts:
            assert role("ada") == role("bob") == "admin"
            cluster.advance(0.1)
        roles.update(ada="guest", bob="not read")
        delete(*hosts[deleter])
        cluster.heal()
        assert cluster.converged()
        assert [(role("ada"), role("bob")) for _, role in hosts] == [("guest", "admin")] * 2
