"""A worker's listing is whole or raises, whatever its replica does. And so is the cart of the manual."""

import asyncio
from contextlib import contextmanager

import pytest

from crdtcache import NoAnswer, ValueTooLarge
from crdtcache.testing import Simulation, sleep
from tests.pages import examples

ITEMS = {f"item{number}": "x" * 5_000 for number in range(6)}  # too large to be in shared memory unasked
LISTINGS = {
    "items": lambda cache: len(dict(cache.namespace("cart").items())),
    "len": lambda cache: len(cache.namespace("cart")),
    "node": lambda cache: sum(str(key).startswith("cart:") for key in cache),
    "regional": lambda cache: len(list(cache.namespace("home", regional=True).values())),
}


def two_hosts(**settings):
    return Simulation(lambda cache: cache, 2, one_copy_per_host="process", path="data", **settings)


@contextmanager
def host_with_items():
    """It has no neighbour, so its worker waits for its own replica."""
    with Simulation(lambda cache: cache, 1, one_copy_per_host="process", path="data") as sim:
        sim.call(lambda cache: cache.namespace("cart").set_many(ITEMS))
        sim.call(lambda cache: cache.namespace("home", regional=True).set_many(ITEMS))
        sleep(2)  # until the disk has them
        yield sim


@pytest.mark.parametrize("fault", ["stall", "kill"])
def test_a_listing_waits_for_the_replica(fault):
    with host_with_items() as sim:
        for name, listing in LISTINGS.items():
            sim.fault(fault, "node-1", 8, process="replica")
            sleep(4 if fault == "stall" else 0.001)
            assert sim.call(listing, at="node-1") == 6, name
            sim.settle()


def test_in_a_long_outage_all_listings_raise_after_one_wait():
    def list_in_vain(cache):
        for listing in LISTINGS.values():
            with pytest.raises(NoAnswer, match="its replica is silent"):
                listing(cache)
        return repr(cache.namespace("cart"))

    with host_with_items() as sim:
        sim.fault("stall", "node-1", 27, process="replica")
        sleep(4)
        assert sim.call(list_in_vain, at="node-1").startswith("<Namespace cart")


def test_calls_that_return_no_list_do_not_raise_in_an_outage():
    def use(cache):
        cart = cache.namespace("cart")
        cart.clear(local=True)
        cart["tea"] = 1
        return bool(cart), bool(cache.namespace("empty"))

    with host_with_items() as sim:
        sim.fault("stall", "node-1", 27, process="replica")
        sleep(4)
        assert sim.call(use, at="node-1") == (True, False)


@pytest.mark.parametrize("stall_s", [0.3, 8])
def test_a_value_without_an_answer_does_not_pass_for_a_removed_one(stall_s):
    async def list_slowly(cache):
        items = iter(cache.namespace("cart").items())
        first = next(items)
        cache.clear(local=True)
        await asyncio.sleep(1.1)
        return dict([first, *items])

    with host_with_items() as sim:
        listed = sim.request(list_slowly, at="node-1")
        sleep(1)
        sim.fault("stall", "node-1", stall_s, process="replica")
        sim.settle()
        assert listed.result == ITEMS


def recipe(cache):
    """The functions of the manual's cart, on `cache`."""
    [example] = [each for each in examples("docs/counters.md") if "def new_cart" in each]
    names = {"cache": cache}
    exec(example.partition("\ncart = ")[0], names)
    return names


def test_the_cart_of_the_manual_stays_whole_in_a_full_cache_and_ends_as_a_whole():
    def shop(item):
        def visit(cache):
            recipe(cache)["put_item"](cart, item, 1)
            pages = cache.namespace("page", ttl="1h", sliding=item == "tea")
            pages.set_many({f"{item}{number}": "x" * 10_000 for number in range(150)})

        return visit

    def look(cache):
        expiries = set(map(cache.namespace(cart["name"]).expires_at, ("tea", "jam")))
        return recipe(cache)["items_of"](cart), len(expiries)

    def hoard(cache):
        with pytest.raises(ValueTooLarge, match="cannot be pinned"):
            [recipe(cache)["put_item"](cart, str(number), "x" * 50_000) for number in range(20)]

    with two_hosts(max_bytes="1MB") as sim:
        cart = sim.call(lambda cache: recipe(cache)["new_cart"]())
        sim.fault("cut", "node-1", 5)
        sim.call(shop("tea"), at="node-1")
        sleep(1)
        sim.call(shop("jam"), at="node-2")
        sim.settle()
        for host in ("node-1", "node-2"):
            assert sim.call(look, at=host) == ({"tea": 1, "jam": 1}, 1)
            assert sim.call(lambda cache: len(cache.namespace("page")), at=host) < 100
        sim.call(hoard)
