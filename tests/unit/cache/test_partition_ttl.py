"""`partition_ttl`: which values it limits, and for how long."""

import asyncio

import pytest

from crdtcache import MISSING, ConfigError, Node
from tests.memory import MemoryCluster


@pytest.fixture
def cluster():
    with MemoryCluster(2, regions=["eu", "us"]) as cluster:
        yield cluster


def roles_of(node):
    return node.namespace("role", ttl="1d", partition_ttl=2)


def applies(node):
    return any(each["kind"] == "partition-ttl" for each in node.status()["condition_records"])


def test_old_values_are_hidden_from_every_read_until_the_heal(cluster):
    eu, us = map(roles_of, cluster)
    eu.set_many(dict.fromkeys(["ada", "bob", "eve", "joe"], "admin"))
    cluster.advance(6)
    assert (us["ada"], applies(cluster[1])) == ("admin", False)
    cluster.cut("eu")
    eu.delete("bob")
    cluster.advance(0.2)
    assert applies(cluster[1])
    assert [us.get("ada"), us.peek("ada"), us.fetch("ada"), asyncio.run(us.afetch("ada"))] == [None] * 4
    assert ("ada" in us, list(us), us.get_many(["ada"])) == (False, [], {})
    assert (us.pop("eve", None), us.setdefault("joe", "guest")) == (None, "guest")
    cluster.latency(0.1)
    cluster.heal()
    for _ in range(80):
        assert us.get("bob") is None  # not even between the new link and the arrival of the delete
        cluster.advance(0.05)
    assert (us["ada"], applies(cluster[1])) == ("admin", False)


def test_a_hidden_value_is_missing_for_an_add_unless_that_is_confirmed(cluster):
    roles = roles_of(cluster[0])
    roles.set_many(dict.fromkeys("abcde", "admin"))
    cluster.cut("eu")
    cluster.advance(3)
    assert roles.add("a", "guest")
    assert roles.set("b", "guest", if_absent=True)
    assert asyncio.run(roles.aadd("c", "guest"))
    assert asyncio.run(roles.aset("d", "guest", if_absent=True))
    assert not roles.add("e", "guest", confirm="region")  # it may be a used code for which no pin was left
    assert not roles.add("a", "second")
    assert dict(roles) == dict.fromkeys("abcd", "guest")


def test_new_values_expire_soon_but_locks_counters_and_pins_do_not(cluster):
    roles = roles_of(cluster[0])
    cluster.cut("eu")
    cluster.advance(0.2)
    roles["set"] = roles.get_or_set("loaded", "admin")
    roles.set("brief", 1, ttl=1)
    roles.set("pinned", 1, pin=True)
    roles.incr("count", 7)
    assert roles.add("lock", "held", confirm="region")
    assert max(roles.ttl("set"), roles.ttl("loaded"), 2 * roles.ttl("brief")) <= 2
    cluster.advance(3)
    assert dict(roles) == {"pinned": 1, "count": 7, "lock": "held"}


def test_a_value_from_before_the_cut_was_noticed_does_not_outlive_the_heal(cluster):
    eu, us = map(roles_of, cluster)
    cluster.latency(5)  # the links fall silent, without a reset
    us["verdict"] = "computed from a stale row"
    assert us.ttl("verdict") > 2
    cluster.advance(3.5)
    assert all(map(applies, cluster))
    cluster.cut("eu")
    cluster.latency(0)
    cluster.heal()
    cluster.advance(5)
    assert not any(map(applies, cluster))
    assert "role:verdict" in cluster[0]
    assert (eu.get("verdict"), us.get("verdict")) == (None, None)


def test_functions_serve_no_old_result_not_even_as_a_stale_one(cluster):
    node = cluster[0]
    database = {1: "admin"}
    one = node.cached(key="one:{user}", ttl="1h", stale_ttl="1h", partition_ttl=2)(lambda user: database[user])
    many = node.cached_many(key="many:{}", partition_ttl=2)(lambda users: dict.fromkeys(users, database[1]))

    @node.cached(partition_ttl=2)
    async def awaited():
        return database[1]

    assert (one(1), many([1]), asyncio.run(awaited())) == ("admin", {1: "admin"}, "admin")
    cluster.cut("eu")
    cluster.advance(3)
    database.clear()
    assert one.peek(1) is MISSING
    with pytest.raises(KeyError):
        one(1)
    one.invalidate(1, keep_stale=True)  # this must not make the old result young
    with pytest.raises(KeyError):
        one(1)
    for database[1] in ("guest", "a young result is a hit"):
        assert (one(1), many([1]), asyncio.run(awaited())) == ("guest", {1: "guest"}, "guest")
    one.put("guest", 2)
    node.writes("one:{user}")(lambda user: f"guest {user}")(3)
    assert max(node.ttl(f"one:{user}") for user in (1, 2, 3)) <= 2


def cut(cluster):
    cluster.cut("eu")
    cluster.advance(1)
    assert applies(cluster[0])


def heal(cluster):
    cluster.heal()
    cluster.advance(8)
    assert not applies(cluster[0])


@pytest.mark.parametrize("is_noticed", [True, False])
def test_results_from_after_the_heal_end_with_their_part_from_the_partition(cluster, is_noticed):
    node = cluster[0]
    database = {"role": "admin"}
    role = node.cached(key="role", ttl="1h", partition_ttl=20)(lambda: database["role"])
    rights = node.cached(key="rights", ttl="1h", partition_ttl=20)(lambda: [role()])
    menu = node.cached(key="menu", ttl="1h", partition_ttl=20)(lambda: [rights()])
    if not is_noticed:
        role()
    cut(cluster)
    role()
    heal(cluster)
    database["role"] = "guest"
    assert (rights(), menu()) == (["admin"], [["admin"]])
    assert "menu" in node
    cluster.advance(13)
    assert menu() == [["guest"]]
    assert node.ttl("menu") > 3_000


def test_a_result_ends_with_an_awaited_part_whose_load_began_in_the_partition(cluster):
    node = cluster[0]

    async def join_after_the_heal():
        has_begun = asyncio.Event()
        may_end = asyncio.Event()

        @node.cached(key="role", ttl="1h", partition_ttl=20)
        async def role():
            assert not has_begun.is_set()
            has_begun.set()
            await may_end.wait()
            return "admin"

        @node.cached(key="rights", ttl="1h", partition_ttl=20)
        async def rights():
            may_end.set()
            return [await role()]

        cut(cluster)
        first = asyncio.create_task(role())
        await has_begun.wait()
        heal(cluster)
        assert await rights() == [await first]

    asyncio.run(join_after_the_heal())
    assert 0 < node.ttl("rights") <= 20


def test_a_pin_or_a_counter_from_a_partition_shortens_no_result(cluster):
    node = cluster[0]
    roles = roles_of(node)
    cut(cluster)
    roles.set("pinned", 1, pin=True)
    roles.incr("count", 7)
    heal(cluster)
    total = node.cached(key="total", ttl="1h")(lambda: roles.get_or_set("pinned", 0) + roles.get_or_set("count", 0))
    assert total() == 8
    assert node.ttl("total") > 3_000


def test_a_member_that_has_left_does_not_count(cluster):
    roles_of(cluster[0])
    cluster[1].close()
    cluster.advance(4)
    assert not applies(cluster[0])


def test_a_member_that_is_heard_through_another_does_not_count():
    with MemoryCluster(3) as cluster:
        roles_of(cluster[0])
        cluster.cut(0, 1)
        cluster.advance(8)
        assert not applies(cluster[0])


@pytest.mark.parametrize(
    "options", [{"partition_ttl": 0}, {"partition_ttl": "soon"}, {"partition_ttl": 1, "sliding": True}]
)
def test_a_wrong_option_is_refused(options):
    with pytest.raises(ConfigError, match="partition_ttl"):
        Node(listen=None).namespace("role", ttl=60, **options)


def test_old_values_stay_hidden_on_all_nodes_once_a_member_is_forgotten():
    with MemoryCluster(3) as cluster:
        first, second, lost = map(roles_of, cluster)
        first["ada"] = "admin"
        cluster.advance(4)
        cluster.cut(2)
        lost.delete("ada")
        cluster.advance(0.5)
        assert cluster[0]._assembly.state.cluster.forget(cluster[2].name)
        cluster.advance(3)
        first["bob"] = "admin"
        cluster.advance(3)
        assert dict(first) == dict(second) == {"bob": "admin"}
