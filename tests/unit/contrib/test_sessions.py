"""`Sessions` on replicas. Followers and outages are in tests/system/followers/test_sessions.py."""

import asyncio
from contextvars import ContextVar
from uuid import UUID

import pytest

from crdtcache import ArgumentTypeError, ConfigError, NoAnswer, Node, StateError, WouldBlock
from crdtcache.cache.sliding import Due
from crdtcache.contrib._shared.internals import Internals
from crdtcache.contrib.sessions import SessionEnded, Sessions
from crdtcache.loading.loader_api import LoaderApi
from crdtcache.testing import FakeClock
from tests.memory import MemoryCluster

TENANT = ContextVar("tenant", default=None)


def log_in_by_recipe(node, token, user, *more_tags):
    """The log-in that the manual of 0.6.0 gave to copy."""
    namespace = node.namespace("session", ttl="30m", sliding=True)
    assert namespace.set(token, {"user": user}, tags=[f"session:{token}", *more_tags])
    return token


def test_a_session_lasts_while_it_is_used():
    clock = FakeClock()
    sessions = Sessions(Node(clock=clock))
    token = sessions.log_in(42, {"language": "fr"})
    for _ in range(20):  # far longer than its tags would last by themselves
        clock.tick("29m")
        assert sessions.get(token) == {"user": 42, "language": "fr"}
    clock.tick("31m")
    assert sessions.get(token) is None
    with pytest.raises(SessionEnded):
        sessions.save(token, {})


@pytest.mark.parametrize("ttl", [None, "30d"])
def test_max_age_ends_a_session_however_it_is_used(ttl):
    clock = FakeClock()
    sessions = Sessions(Node(clock=clock), max_age="12h")
    token = sessions.log_in(42, ttl=ttl)
    for visits in range(35):
        clock.tick("20m")
        sessions.save(token, {"visits": visits})
    later = sessions.log_in(42)
    clock.tick("1199s")
    assert sessions.get(token) == {"user": 42, "visits": 34}
    clock.tick("2s")
    assert (sessions.get(token), sessions.get(later)) == (None, {"user": 42})
    with pytest.raises(SessionEnded):
        sessions.save(token, {})


def test_max_age_must_be_positive():
    with pytest.raises(ConfigError, match="max_age"):
        Sessions(Node(), max_age=0)


@pytest.mark.parametrize("ttl", [60, 30 * 86_400])
def test_a_session_keeps_its_own_ttl_through_reads_and_saves(ttl):
    clock = FakeClock()
    node = Node(clock=clock)
    sessions = Sessions(node)
    sessions.log_in(42)
    token = Sessions(node).log_in(42, ttl=ttl)
    for visits in range(4):
        sessions.log_in(42)  # it shares the tag of the user
        clock.tick(0.99 * ttl)
        sessions.save(token, {"visits": visits})
        clock.tick(0.99 * ttl)
        assert sessions.get(token) == {"user": 42, "visits": visits}
    clock.tick(1.04 * ttl)
    assert sessions.get(token) is None


async def test_a_log_out_everywhere_ends_a_remembered_session_for_good():
    clock = FakeClock()
    sessions = Sessions(Node(clock=clock))
    token = await sessions.alog_in(42, ttl="30d")
    await sessions.alog_out_everywhere(42)
    for _ in range(3):
        assert await sessions.aget(token) is None
        clock.tick("5d")
        await sessions.alog_in(42)


@pytest.mark.slow
def test_a_short_session_beyond_a_partition_does_not_shorten_a_remembered_one():
    with MemoryCluster(2, regions=["eu", "us"]) as cluster:
        one, other = map(Sessions, cluster)
        short = other.log_in(42)
        cluster.advance("2m")
        cluster.cut(*cluster)
        token = one.log_in(42, ttl="30d")
        for _ in range(6):  # until the other side extends the tag of the user
            cluster.clock.tick("20m")
            assert other.get(short)
        cluster.heal()
        assert cluster.converged()
        cluster.clock.tick("5d")
        assert cluster.converged()
        assert one.get(token) == other.get(token) == {"user": 42}


def test_a_client_cannot_choose_the_ttl():
    sessions = Sessions(Node())
    assert sessions.get(sessions.log_in(42, ttl=60).replace("60000ms", "99999999ms")) is None
    assert sessions.get(sessions.log_in(42) + ".ttl999999999999999ms") is None


@pytest.mark.parametrize("ttl", [0, -1, "a month"])
def test_an_invalid_ttl_begins_no_session(ttl):
    node = Node()
    with pytest.raises(ConfigError, match="ttl"):
        Sessions(node).log_in(42, ttl=ttl)
    assert len(node) == 0


async def test_the_async_versions():
    sessions = Sessions(Node())
    phone, laptop = [await sessions.alog_in("ada") for _ in range(2)]
    await sessions.asave(phone, {"theme": "dark"})
    assert await sessions.aget(phone) == {"user": "ada", "theme": "dark"}
    await sessions.alog_out(phone)
    assert [await sessions.aget(phone), await sessions.aget(laptop)] == [None, {"user": "ada"}]
    await sessions.alog_out_everywhere("ada")
    assert await sessions.aget(laptop) is None
    with pytest.raises(WouldBlock, match="aget"):
        sessions.get(laptop)


def test_the_next_request_sees_each_change_on_another_node():
    with MemoryCluster(2) as cluster:
        one, other = map(Sessions, cluster)
        cluster.latency("5ms")
        token = one.log_in(42)
        other.save(token, {"theme": "dark"})
        assert one.get(token) == {"user": 42, "theme": "dark"}
        one.log_out(token)
        assert other.get(token) is None


@pytest.mark.parametrize("by_recipe", [False, True])
@pytest.mark.parametrize("everywhere", [False, True])
def test_a_later_save_beyond_a_partition_does_not_undo_a_log_out(everywhere, by_recipe):
    with MemoryCluster(2, regions=["eu", "us"]) as cluster:
        eu, us = map(Sessions, cluster)
        token = log_in_by_recipe(cluster[0], "k3Vq8", 42) if by_recipe else eu.log_in(42)
        assert cluster.converged()
        cluster.cut("eu")
        if everywhere:
            eu.log_out_everywhere(42)
        else:
            eu.log_out(token)
        cluster.advance("3s")
        us.save(token, {"theme": "dark"})
        cluster.heal()
        assert cluster.converged(30)
        assert [us.get(token), eu.get(token)] == [None, None]


@pytest.mark.parametrize("user", [42, "ada@example.org", UUID(int=7), "long" * 1_000], ids=type)
def test_a_log_out_everywhere_ends_only_the_present_sessions_of_that_user(user):
    node = Node()
    sessions = Sessions(node)
    admins = Sessions(node, name="admin-session")
    ended = [sessions.log_in(user), sessions.log_in(user), log_in_by_recipe(node, "old", user)]
    kept = [sessions.log_in(7), log_in_by_recipe(node, "other", 7)]
    admin = admins.log_in(user)
    sessions.save(ended[0], {})
    with node.deferred():  # a change of the password, in a transaction
        sessions.log_out_everywhere(str(user))
        kept += [sessions.log_in(user), log_in_by_recipe(node, "new", user)]
    node.invalidate_tags(f"user:{user}")  # the application's own tag
    assert [sessions.get(token) for token in ended] == [None, None, None]
    assert [sessions.get(token)["user"] for token in kept] == [7, 7, user, user]
    assert admins.get(admin) == {"user": user}


def test_processes_with_the_recipe_share_the_sessions():
    node = Node()
    sessions = Sessions(node)
    old = log_in_by_recipe(node, "k3Vq8", 42, "user:42")
    new = sessions.log_in(7)
    sessions.save(old, {"theme": "dark"})
    assert node.namespace("session").get_many([old, new]) == {old: {"user": 42, "theme": "dark"}, new: {"user": 7}}
    node.invalidate_tags("user:42", f"session:{new}")
    assert [sessions.get(old), sessions.get(new)] == [None, None]


def test_an_evicted_session_is_found_and_saved():
    with MemoryCluster(2) as cluster:
        sessions = Sessions(cluster[0])
        token = sessions.log_in(42)
        cluster[0].clear(local=True)
        sessions.save(token, {"theme": "dark"})
        cluster[0].clear(local=True)
        assert sessions.get(token) == {"user": 42, "theme": "dark"}


@pytest.mark.parametrize("cookie", [None, "", "unknown", "x" * 5_000, "\0\udc80"], ids=range(5))
def test_any_cookie_that_is_no_token_has_no_session(cookie):
    sessions = Sessions(Node())
    token = sessions.log_in(42)
    assert sessions.get(cookie) is None
    with pytest.raises(SessionEnded):
        sessions.save(cookie, {"user": 42})
    sessions.log_out(cookie)
    assert sessions.get(token) == {"user": 42}


def test_a_node_that_has_left_its_peers_neither_accepts_nor_ends_a_session():
    with MemoryCluster(2) as cluster:
        closed, running = map(Sessions, cluster)
        token = closed.log_in(42)
        cluster[0].close()
        running.log_out(token)
        calls = {"get": [token], "save": [token, {}], "log_in": [7], "log_out": [token], "log_out_everywhere": [42]}
        for name, arguments in calls.items():
            with pytest.raises((NoAnswer, StateError), match="node is closed"):
                getattr(closed, name)(*arguments)


def test_a_closed_node_that_never_had_peers_keeps_its_sessions():
    with Node(listen=None, control=False) as node:
        sessions = Sessions(node)
        token = sessions.log_in(42)
    assert sessions.get(token) == {"user": 42}


def test_mistakes_are_refused():
    sessions = Sessions(Node())
    token = sessions.log_in(42)
    with pytest.raises(ConfigError, match="another user"):
        sessions.save(token, {"user": 7})
    with pytest.raises(ArgumentTypeError, match="id of the user"):
        sessions.log_out_everywhere(object())
    with pytest.raises(ArgumentTypeError, match="id of the user"):
        sessions.log_in(True)
    with pytest.raises(ArgumentTypeError, match="is a dict"):
        sessions.save(token, [("theme", "dark")])
    with pytest.raises(ArgumentTypeError, match="is text"):
        sessions.log_out(token.encode())
    with pytest.raises(ConfigError, match="ttl="):
        Sessions(Node(), ttl=None)
    assert sessions.get(token) == {"user": 42}


@pytest.mark.parametrize("due", [None, Due.LATER])
def test_the_read_of_a_fresh_session_takes_no_steps_and_notes_a_due_extension(monkeypatch, due):
    sessions = Sessions(Node(), max_age="12h")
    token = sessions.log_in(42)
    noted = []
    monkeypatch.setattr(sessions, "_get", None)
    monkeypatch.setattr(type(sessions._extension), "due", lambda *_: due)
    monkeypatch.setattr(type(sessions._extension), "note", lambda _, key, entry: noted.append(key))
    assert sessions.get(token) == asyncio.run(sessions.aget(token)) == {"user": 42}
    assert noted == ([f"session:{token}"] * 2 if due else [])


def test_a_save_gives_its_tags_to_a_session_without_any():
    node = Node()
    node["session:k3Vq8"] = {"user": 42}
    Sessions(node).save("k3Vq8", {})
    assert len(Internals(node).tag_stamps("session:k3Vq8")) == 2


def test_a_session_without_the_tag_of_its_user_needs_an_answer_about_log_outs(monkeypatch):
    node = Node()
    sessions = Sessions(node)
    token = log_in_by_recipe(node, "k3Vq8", 42)

    def lose_the_replica(_key):
        monkeypatch.setattr(type(Internals(node).lookups), "is_sure", lambda *_, **__: False)

    monkeypatch.setattr(Node, "version", staticmethod(lose_the_replica))
    with pytest.raises(NoAnswer):
        sessions.get(token)


@pytest.mark.parametrize("has_tags", [False, True])
async def test_an_async_log_in_awaits_only_tags_that_this_process_lacks(monkeypatch, has_tags):
    awaited, aset = [], Node.aset
    monkeypatch.setattr(LoaderApi, "can_read_tags", lambda *_: has_tags)
    monkeypatch.setattr(Node, "aset", lambda *call, **options: awaited.append(call[1]) or aset(*call, **options))
    sessions = Sessions(Node())
    token = await sessions.alog_in(42)
    assert len(awaited) == (0 if has_tags else 1)
    await sessions.asave(token, {})
    assert len(awaited) == (1 if has_tags else 2)


def test_a_session_that_is_evicted_between_its_read_and_that_of_its_tags_is_read_again(monkeypatch):
    sessions = Sessions(Node())
    token = sessions.log_in(42)
    evictions, tag_stamps = [None], Internals.tag_stamps
    monkeypatch.setattr(Internals, "tag_stamps", lambda *call: evictions.pop() if evictions else tag_stamps(*call))
    sessions.save(token, {"theme": "dark"})
    assert sessions.get(token) == {"user": 42, "theme": "dark"}


# ---- tenants ------------------------------------------------------------------------------------------------------


def inside(tenant, call, *arguments, **options):
    with TENANT.set(tenant):
        return call(*arguments, **options)


@pytest.mark.parametrize(("own", "other"), [("acme", "zed"), ("acme", ""), ("acme", "*"), ("", "zed")])
def test_a_session_is_valid_only_in_the_tenant_where_it_began(own, other):
    clock = FakeClock()
    sessions = Sessions(Node(tenant=TENANT.get, clock=clock))
    token = inside(own, sessions.log_in, 7)
    for visits in range(10):  # longer than its tags would last by themselves
        assert inside(other, sessions.get, token) is None
        with pytest.raises(SessionEnded):
            inside(other, sessions.save, token, {})
        inside(own, sessions.save, token, {"visits": visits})
        clock.tick("29m")
        assert inside(own, sessions.get, token) == {"user": 7, "visits": visits}
    inside(other, sessions.log_out, token)
    assert inside(own, sessions.get, token)["user"] == 7
    inside(own, sessions.log_out, token)
    assert inside(own, sessions.get, token) is None


@pytest.mark.parametrize("token", ["7", "7\x1f#zed", "x" * 43 + "\x1f#zed", "x" * 44])
def test_a_log_out_with_a_made_up_token_leaves_the_values_of_others(token):
    cache = Node(tenant=TENANT.get)
    tags = [f"session:{token.partition('\x1f')[0]}"]
    inside("zed", cache.set, "talk", 1, tags=tags)
    cache.shared.set(tags[0], 2, tags=tags)
    inside("acme", Sessions(cache).log_out, token)
    assert (inside("zed", cache.get, "talk"), cache.shared.get(tags[0])) == (1, 2)


@pytest.mark.parametrize(
    ("tenant", "left"),
    [("acme", ["zed", "shared"]), ("new", ["acme", "zed", "shared"]), ("shared", ["acme", "zed"]), (None, [])],
)
def test_a_log_out_everywhere_leaves_only_the_sessions_of_other_tenants(tenant, left):
    clock = FakeClock()
    cache = Node(tenant=TENANT.get, clock=clock)

    def of(name):
        return Sessions(cache.shared if name == "shared" else cache)

    tokens = {each: inside(each, of(each).log_in, 7, ttl="30d") for each in ("acme", "zed", "shared")}
    inside(tenant, of(tenant).log_out_everywhere, 7)
    for _ in range(2):  # the second time, the record of the log-out has expired
        assert [each for each in tokens if inside(each, of(each).get, tokens[each])] == left
        clock.tick("5d")


async def test_the_async_versions_keep_tenants_apart():
    sessions = Sessions(Node(tenant=TENANT.get))
    with TENANT.set("acme"):
        token = await sessions.alog_in(7)
    with TENANT.set("zed"):
        assert await sessions.aget(token) is None
        await sessions.alog_out_everywhere(7)
    with TENANT.set("acme"):
        await sessions.asave(token, {"theme": "dark"})
        assert await sessions.aget(token) == {"user": 7, "theme": "dark"}


@pytest.mark.parametrize("by_recipe", [False, True])
def test_a_session_from_before_tenants_is_a_shared_one(tmp_path, by_recipe):
    with Node(listen=None, control=False, path=tmp_path) as node:
        token = log_in_by_recipe(node, "k3Vq8", 7) if by_recipe else Sessions(node).log_in(7)
    with Node(listen=None, control=False, path=tmp_path, tenant=TENANT.get) as node:
        assert inside("acme", Sessions(node).get, token) is None
        sessions = Sessions(node.shared)
        tags = Internals(node).tag_stamps(f"session:{token}")
        for tenant in ("acme", "zed", None):
            inside(tenant, sessions.save, token, {})
            assert inside(tenant, sessions.get, token) == {"user": 7}
        assert Internals(node).tag_stamps(f"session:{token}") == tags
        inside("acme", sessions.log_out_everywhere, 7)
        assert [inside(tenant, sessions.get, token) for tenant in ("acme", "zed", None)] == [None, None, None]


def test_a_job_that_knows_no_tenants_logs_a_user_out_of_all(tmp_path):
    with Node(listen=None, control=False, path=tmp_path, tenant=TENANT.get) as node:
        ended, kept = (inside("acme", Sessions(node).log_in, user) for user in (7, 8))
    with Node(listen=None, control=False, path=tmp_path) as node:
        Sessions(node).log_out_everywhere(7)
    with Node(listen=None, control=False, path=tmp_path, tenant=TENANT.get) as node, TENANT.set("acme"):
        assert [Sessions(node).get(token) for token in (ended, kept)] == [None, {"user": 8}]
