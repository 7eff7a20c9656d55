"""Chaos tests for Django's own runner."""

from django.test import SimpleTestCase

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
