"""Its tests, in this order."""

from django.core.cache import cache
from django.db.models.signals import post_save
from django.test import TransactionTestCase
from prices_under_faults import ITEMS, assert_that_the_careless_view_fails, no_price_is_stale

from crdtcache.testing import Simulation, chaos
from drf_of_prices.models import Item

SERVICE = "drf_of_prices.wsgi:application"


def fill():
    Item.objects.all().delete()
    for item in ITEMS:
        Item.objects.create(pk=item, price=1)


class Prices(TransactionTestCase):
    def test_1_an_invalidation_in_one_process_fails(self):
        assert_that_the_careless_view_fails(SERVICE, fill)

    def test_2_an_ordinary_test(self):
        fill()
        assert self.client.get("/prices/1").json() == {"price": 1}
        cache.set("a", 1)
        assert cache.get("a") == 1

    @chaos(SERVICE, seeds=3)
    def test_3_a_cached_function_passes(self, sim):
        fill()
        no_price_is_stale(sim)

    def test_4_transactions_at_the_same_moment_take_turns(self):
        with Simulation(SERVICE) as sim:
            sim.call(lambda _: fill())
            calls = [sim.request(lambda web: web.put("/prices/1", json={"price": 2}), at=host) for host in sim.hosts]
            cache.set("from", "the test")
            sim.settle()
            assert [call.result.status_code for call in calls] == [200] * 3
            assert sim.call(lambda _: cache.get("from"), at="node-3") == "the test"
            assert sim.call(lambda _: cache.node.get("saves")) == len(ITEMS) + 3
        assert len(post_save.receivers) == 2
