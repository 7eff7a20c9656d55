"""A clear that excludes some namespaces also removes what its node had not heard of (D8)."""

from __future__ import annotations

from crdtcache.contrib._django.clear_outside import clear_outside
from tests.memory import MemoryCluster


def test_older_entries_that_arrive_later_end_unless_they_are_excluded():
    with MemoryCluster(2, regions=["eu", "us"]) as cluster:
        eu, us = cluster
        stock = {"bolt": 1, "nut": 1}
        count = us.cached(ttl="1h")(lambda part: stock[part])
        cluster.cut("eu")
        assert count("bolt") == 1
        us.set_many({"banner": 1, "unknown:prefix": 1, 7: 1, "carts": 1, ("carts", 7): 1})
        us.set("carts:ada", 1, tags=["ada"])
        cluster.advance(0.1)
        clear_outside(eu, ["carts"], "page:1")
        cluster.advance(0.1)
        assert count("nut") == 1  # as far as clocks can tell, this load may have begun before the clear
        us["set later"] = 1
        assert us.add("added later", 1)
        stock.update(bolt=2, nut=2)
        cluster.heal()
        assert cluster.converged()
        assert set(eu) == set(us) == {"carts:ada", "__tag__:ada", ("carts", 7), "set later", "added later"}
        assert (count("bolt"), count("nut")) == (2, 2)
