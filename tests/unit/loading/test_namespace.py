"""A namespace is a mapping of its own over the keys of one node."""

import asyncio
import uuid

import pytest
import trio

from crdtcache.errors import ConfigError, KeyTypeError, WouldBlock
from crdtcache.node import Node
from tests.node_clock import FakeClock

both_loops = pytest.mark.parametrize("run", [trio.run, lambda main: asyncio.run(main())], ids=["trio", "asyncio"])


@pytest.fixture
def clock():
    return FakeClock()


@pytest.fixture
def node(clock):
    return Node(clock=clock, ttl=100)


def test_it_is_a_mapping_that_sees_only_its_own(node):
    node.update({"user": 0, "users:1": 0, ("user", "1"): 0, ("user", 1, 2): 0})
    before = dict(node)
    users = node.namespace("user")
    users["1"] = {"name": "Ada"}
    users[2] = {"name": "Grace"}
    users[("a", b"b")] = 3
    assert dict(users) == {"1": {"name": "Ada"}, 2: {"name": "Grace"}, ("a", b"b"): 3}
    assert node["user:1"] == {"name": "Ada"}
    assert node["user", 2] == {"name": "Grace"}
    assert len(users) == 3
    assert "1" in users
    assert 3 not in users
    assert users.get_many(["1", "x"]) == {"1": {"name": "Ada"}}
    assert users.pop(2) == {"name": "Grace"}
    assert users.setdefault("1", 5) == {"name": "Ada"}
    assert users.delete("1") is True
    with pytest.raises(KeyError):
        users["1"]
    with pytest.raises(KeyError):
        del users["1"]
    users.set_many({"1": 1, "2": 2})
    assert users.delete_many(["1", "9"]) == 1
    users.clear()
    assert dict(node) == before
    assert repr(users).startswith("<Namespace user 0 keys of <Node")


def test_its_ttl_is_its_own(node):
    users = node.namespace("user", ttl="10s")
    users["a"] = 1
    users.set("b", 1, ttl=5)
    users.set_many({"c": 1})
    users.set("d", 1, ttl=None)
    assert [users.ttl(key) for key in "abcd"] == [10, 5, 10, None]
    assert users.touch("b")
    assert users.expire("a", 7)
    assert [users.ttl(key) for key in "ab"] == [7, 10]
    assert users.add("a", 2) is False
    assert users.add("e", 2) is True
    users.set("f", 1, expires_at=None)
    users.set("g", 1, keep_ttl=True)
    assert [users.ttl(key) for key in "fg"] == [10, 10]
    users.set("b", 2, ttl=5)
    users.set("b", 3, keep_ttl=True)
    assert users.ttl("b") == 5
    assert node.namespace("other").set("x", 1)
    assert node.ttl("other:x") == 100


def test_its_loader_gets_the_key_as_it_is_called_there(node, clock):
    loaded = []

    def load(number: int) -> str | None:
        loaded.append(number)
        return None if number == 0 else f"user {number}"

    users = node.namespace("user", ttl=10, loader=load, negative_ttl=2, stale_ttl=5)
    assert (users[7], users.get_or_set(7), users[0], users.get(8)) == ("user 7", "user 7", None, None)
    assert (users.ttl(7), users.ttl(0)) == (15, 7)
    assert users.get_or_set(9, lambda: "given") == "given"
    assert loaded == [7, 0]


@pytest.mark.parametrize("regional", [False, True])
def test_its_writes_add_the_stale_time_unless_they_have_a_ttl(node, regional):
    users = node.namespace("user", ttl=10, stale_ttl=5, regional=regional)
    users[1] = "a"
    users.add(2, "b")
    users.update({3: "c"})
    users.setdefault(4, "d")
    users.set(5, "e", ttl=1)
    users.touch(5)
    users.set(6, "f", ttl=3)
    assert [users.ttl(key) for key in range(1, 7)] == [15, 15, 15, 15, 15, 3]


def next_or_down(answers):
    if not answers:
        raise ConnectionError
    return answers.pop()


def test_brackets_refresh_a_stale_value_outside_an_event_loop(node, clock):
    answers = ["new"]
    users = node.namespace("user", ttl=10, stale_ttl=60, loader=lambda _: next_or_down(answers))
    users[1] = "old"
    assert users[1] == "old"
    clock.tick(11)

    async def in_a_loop():
        return users[1]

    assert (trio.run(in_a_loop), users[1]) == ("old", "new")
    clock.tick(11)
    assert users[1] == "new"  # the loader fails


def test_the_brackets_of_a_node_refresh_a_stale_value_too(clock):
    answers = ["new", "old"]
    node = Node(listen=None, clock=clock, ttl=10, stale_ttl=60, loader=lambda _: next_or_down(answers))
    assert (node["k"], node["k"]) == ("old", "old")
    clock.tick(11)

    async def in_a_loop():
        return node["k"]

    assert (trio.run(in_a_loop), node.get("k"), node["k"]) == ("old", "old", "new")
    clock.tick(11)
    assert node["k"] == "new"  # the loader fails


def test_a_default_buries_no_write_that_came_meanwhile(clock):
    class Meanwhile:
        tag = 200
        all_values = False

        def encode(self, value):
            users.set(1, "meanwhile")
            return b""

        def decode(self, data):
            raise AssertionError("it was never stored")

    users = Node(codec=Meanwhile(), clock=clock).namespace("user", ttl=5)
    assert users.setdefault(1, []) == users[1] == "meanwhile"
    assert users.setdefault(2, "default") == users[2] == "default"
    assert 4 < users.ttl(2) <= 5


@pytest.mark.replica_only("only a private cache can be disabled")
def test_setdefault_stores_nothing_in_a_disabled_cache(node):
    users = node.namespace("user")
    with node.disabled():
        assert users.setdefault(3, "default") == "default"
    assert 3 not in users


@both_loops
def test_in_an_event_loop(node, run):
    async def load(number: int) -> str:
        return f"user {number}"

    users = node.namespace("user", loader=load)

    async def main():
        with pytest.raises(WouldBlock, match=r"await namespace.aget_or_set\(key\)"):
            users[1]
        assert (users.pop(1, "none"), users.setdefault(2, "set"), users.pop(2)) == ("none", "set", "set")
        with pytest.raises(WouldBlock, match="aget_or_set"):
            users.get_or_set(1)
        assert await users.aget_or_set(1) == users[1] == "user 1"

    run(main)


@pytest.mark.parametrize("name", ["", 5])
def test_a_name_is_text(node, name):
    with pytest.raises(ConfigError, match="namespace"):
        node.namespace(name)


def test_what_is_loaded_while_it_is_cleared_is_not_kept(node):
    users = node.namespace("user", loader=lambda key: users.clear() or key)
    assert (users["42"], users[42]) == ("42", 42)
    assert not node


def test_a_name_is_short_enough_for_its_keys_and_its_clear(node):
    """Peers closed every link to a node that had cleared a namespace with a name longer than a key may be."""
    with pytest.raises(ConfigError, match="1103 bytes encoded; the limit is 200"):
        node.namespace("n" * 1_100)
    pages = node.namespace("n" * 197)
    pages["x" * 2_000] = 1
    pages.clear()
    assert not node


def test_a_time_to_live_that_is_none_is_refused_at_once(node):
    for times in ({"ttl": 0}, {"negative_ttl": -1}):
        with pytest.raises(ConfigError, match="must be positive"):
            node.namespace("user", **times)


def test_the_key_that_stands_for_a_clear_cannot_be_used_as_a_key(node):
    for use in (lambda: node.set((b"clear", "page"), 1), lambda: node.delete((b"clear", "page"))):
        with pytest.raises(KeyTypeError, match=r"namespace\('page'\)\.clear\(\)"):
            use()


def test_a_uuid_stands_for_its_text_as_in_the_node(node):
    orders, number = node.namespace("order"), uuid.UUID(int=5)
    orders[number] = 1
    assert (orders[str(number)], orders[number], list(orders)) == (1, 1, [str(number)])
    orders.clear()
    assert number not in orders


def test_its_views_leave_out_what_is_removed_meanwhile(node):
    """They neither raise KeyError nor load what another thread or node has just deleted."""
    users = node.namespace("user", loader=lambda key: pytest.fail(f"{key} is loaded again"))
    for view in (users.items, users.values):
        users.set_many({"1": 1, "2": 2})
        seen = []
        for each in view():
            seen.append(each)
            users.delete("2")
        assert seen in ([("1", 1)], [1])
    assert node.stats()["hits"] == 0
    assert users.popitem() == ("1", 1)
    with pytest.raises(KeyError, match="empty"):
        users.popitem()
