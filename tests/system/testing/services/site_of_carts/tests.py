"""Chaos tests for Django's own runner."""

import pytest
from django.test import SimpleTestCase, TestCase, TransactionTestCase

from crdtcache import ConfigError
from crdtcache.testing import Simulation, chaos


def add(web, item):
    return web.post(f"/cart/{item}").json()["price"]


def items(web):
    return web.get("/cart").json()


class Carts(SimpleTestCase):
    @chaos("site_of_carts.apps:wsgi", 2, seeds=1, faults=[], one_copy_per_host="process")
    def test_a_session_survives_a_deploy(self, sim):
        assert sim.call(add, 1, at="node-1") == 10
        sim.fault("deploy", "all", "1s")
        sim.settle()
        assert sim.call(items, at="node-2") == [1]

    def test_a_cut_loses_an_update_of_a_session(self):
        with Simulation("site_of_carts.apps:asgi", 2) as sim:
            sim.call(add, 1)
            sim.fault("cut", "node-2", "5s")
            sim.call(add, 2, at="node-1")
            sim.call(add, 3, at="node-2")
            sim.settle()
            assert sim.call(items) == [1, 3]


class Faults(SimpleTestCase):
    @chaos("site_of_carts.apps:wsgi", 2, seeds=1, faults=["delay"])
    def test_posts_need_no_csrf_token(self, sim):
        calls = [sim.request(add, item, after=0.5) for item in range(3)]
        sim.settle()
        assert [call.result for call in calls] == [0, 10, 20]


class Committed(TransactionTestCase):
    def test_the_exception_of_a_view_reaches_the_test(self):
        for app in ("wsgi", "asgi"):
            with Simulation(f"site_of_carts.apps:{app}", 1) as sim:
                assert sim.call(lambda web: web.get("/share/3").json()) == {"each": 4}
                with pytest.raises(ZeroDivisionError):
                    sim.call(lambda web: web.get("/share/0"))


class Uncommitted(TestCase):
    def test_only_the_database_is_refused(self):
        with Simulation("site_of_carts.apps:wsgi", 1) as sim:
            assert sim.call(items) == []
            with pytest.raises(ConfigError, match="use TransactionTestCase"):
                sim.call(lambda web: web.get("/share/3"))
