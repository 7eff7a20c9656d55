"""A list has the keys that a lookup finds."""

import pytest

from crdtcache import Node
from crdtcache.cache.listing import Listing
from crdtcache.node import assembly_of


def test_an_invalid_value_and_a_guard_are_in_no_list():
    node = Node()
    for tag in "ab":
        node.set(f"row:{tag}", 1, tags=[tag])
    node.namespace("cart", regional=True)["7"] = "tea"
    node.invalidate_tags("a")
    assert {"row:a", "row:b", "cart:7"} & dict(node).keys() == {"row:b"}
    assert dict(node.namespace("row")) == {"b": 1}
    assert (node.delete("row:a"), node.delete("row:b")) == (False, True)


def test_large_values_are_checked_in_several_steps_between_which_entries_may_change():
    node = Node()
    for number in range(20):
        node.set(number, bytes(1_000_000), tags=[f"t{number % 2}"])
    node.invalidate_tags("t1")
    state = assembly_of(node).state
    if state.remote.exists:
        pytest.skip("the upstream makes the lists of a follower")
    listing = Listing(state.backend, state.clock.reading(), list(range(20)))
    with state.lock:
        assert not listing.step()
    node.delete(18)
    node[19] = "plain"
    with state.lock:
        assert listing.result() == [*range(0, 18, 2), 19]


@pytest.mark.parametrize("regional", [False, True])
@pytest.mark.parametrize("key", ["x" * 1_010, "x" * 2_000, b"x" * 2_000, (1, "x" * 2_000)], ids=range(4))
def test_a_long_key_is_listed_under_a_name_that_works(key, regional):
    namespace = Node().namespace("search", regional=regional)
    namespace[key] = "results"
    (name,) = namespace
    assert (len(namespace), dict(namespace), list(namespace.values())) == (1, {name: "results"}, ["results"])
    namespace[name] = "newer"
    assert (namespace[key], namespace.touch(name, 60)) == ("newer", True)
    assert namespace.popitem() == (name, "newer")
    assert key not in namespace
