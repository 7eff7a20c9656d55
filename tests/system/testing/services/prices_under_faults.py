"""The chaos test of the three services of prices. Each starts with the price 1 for all `ITEMS`."""

import pytest

from crdtcache.testing import Simulation
from crdtcache.testing.simulation.faults import FAULTS

ITEMS = range(1, 11)


def no_price_is_stale(sim, path="/prices"):
    def read(web, item):
        return web.get(f"{path}/{item}").json()["price"]

    def change(web, item):
        return web.put(f"{path}/{item}", json={"price": 2}).is_success

    changes = []
    for item in ITEMS:
        sim.request(read, item, after=1)
        changes.append(sim.request(change, item, after=1))
    sim.settle()
    for each in changes:
        assert not each.result or sim.call(read, *each.args) == 2, "stale"


def assert_that_the_careless_view_fails(service, fill):
    """With the seeds and faults of `chaos`, but without the time that its shrinking takes."""

    def search():
        for seed in range(20):
            with Simulation(service, seed=seed, faults=FAULTS) as sim:
                fill()
                no_price_is_stale(sim, "/careless")

    with pytest.raises(AssertionError, match="stale"):
        search()
