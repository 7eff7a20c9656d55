"""A follower finds the cached keys of a namespace without looking at all others."""

import sys

import pytest

from crdtcache import Node

pytestmark = pytest.mark.usefixtures("long_timeouts")


def calls_to_clear(count):
    with Node(listen="127.0.0.1:0") as replica, Node([replica.status()["address"]], follow=True) as follower:
        assert follower.wait_ready(60)
        carts = [follower.namespace(f"cart:{user}") for user in range(count)]
        follower["other:1:a"] = 1
        follower.namespace("cart:first").clear()  # later keys must join the index that this builds
        for cart in carts:
            cart.update({"item": 1, 7: 1, ("a", 1): 1})
        calls = []
        sys.setprofile(lambda *_: calls.append(0))
        try:
            for cart in carts:
                cart.clear()
        finally:
            sys.setprofile(None)
        assert [cart.get(key) for cart in carts for key in ("item", 7, ("a", 1))] == [None] * 3 * count
        assert follower["other:1:a"] == 1
        return len(calls)


def test_ten_times_the_clears_cost_ten_times_the_work():
    assert calls_to_clear(500) < 20 * calls_to_clear(50)
