"""Confirmed writes of two healthy hosts, while a value of 6 MB needs 2.4 seconds to cross their link."""

import random
import time
from contextlib import contextmanager

import pytest

from crdtcache import NoAnswer
from crdtcache.contrib.middleware import CrdtCacheWSGI
from crdtcache.contrib.sessions import Sessions
from crdtcache.testing import Simulation, sleep

EXPORT = random.Random(0).randbytes(6_000_000)
ROLES = pytest.mark.parametrize("one_copy_per_host", ["process", False])


class Site:
    def __init__(self, cache):
        self.cache = cache
        self.sessions = Sessions(cache)
        self.app = CrdtCacheWSGI(lambda environ, _: [environ["view"](self)], cache)

    def post(self, view):
        """The result of `view`, and the seconds until its response."""
        began_s = time.monotonic()
        [result] = self.app({"REQUEST_METHOD": "POST", "PATH_INFO": "/", "view": view}, None)
        return result, time.monotonic() - began_s


@contextmanager
def two_hosts(one_copy_per_host="process", rate=2_500_000, regions=("node",)):
    workers = 2 if one_copy_per_host else 1
    with Simulation(Site, 2, regions=regions, workers=workers, one_copy_per_host=one_copy_per_host) as sim:
        sim.fault("throttle", sim.hosts[0], 40, by=rate)
        sim.fault("delay", sim.hosts[0], 40, by=0.002)
        sleep(1)
        yield sim, *sim.hosts


def export(site):
    site.cache.set("export", EXPORT)


def has_export(site):
    return site.cache.get("export") == EXPORT


@ROLES
def test_small_writes_of_the_same_worker_are_confirmed_at_once(one_copy_per_host):
    with two_hosts(one_copy_per_host) as (sim, first, second):

        def post(view):
            result, took_s = sim.call(Site.post, view, at=first, worker=0)
            assert took_s < 0.3
            return result

        exporting = sim.request(Site.post, export, at=first, worker=0)
        sleep(0.1)
        for user in range(5):
            token = post(lambda site, user=user: site.sessions.log_in(user))
            assert sim.call(lambda site, token=token: site.sessions.get(token), at=second) is not None
            assert post(lambda site, token=token: site.cache.add(f"used:{token}", True, confirm="region"))
            post(lambda site, token=token: site.sessions.log_out(token))
            assert sim.call(lambda site, token=token: site.sessions.get(token), at=second) is None
            sleep(0.2)
        assert exporting.result is None  # it was running all the time


@ROLES
def test_a_large_value_does_not_delay_the_add_of_the_host_that_fetches_it(one_copy_per_host):
    with two_hosts(one_copy_per_host) as (sim, first, second):
        sim.request(Site.post, export, at=first)
        sleep(0.1)
        won, took_s = sim.call(Site.post, lambda site: site.cache.add("code", True, confirm="region"), at=second)
        assert won
        assert took_s < 0.3


@ROLES
@pytest.mark.parametrize("then", [lambda _: None, lambda site: site.sessions.log_in(1)], ids=["alone", "and a log-in"])
def test_the_response_of_its_writer_waits_until_it_has_arrived(one_copy_per_host, then):
    with two_hosts(one_copy_per_host) as (sim, first, second):
        sim.call(Site.post, lambda site: (export(site), then(site)), at=first, worker=0)
        assert sim.call(has_export, at=second)
        assert sim.call(lambda site: site.cache.stats()["waits_timed_out"], at=first, worker=0) == 0


def save(number):
    return lambda site: site.cache.set("draft", bytes([number]) + EXPORT[:1_000_000])


def saved_number(site):
    return site.cache.fetch("draft")[0]


@pytest.mark.parametrize(("one_copy_per_host", "overwriter"), [("process", 0), ("process", 1), (False, 0)])
def test_a_response_ends_the_former_value_if_the_next_request_overwrites_its_own(one_copy_per_host, overwriter):
    with two_hosts(one_copy_per_host) as (sim, first, second):
        sim.call(Site.post, save(0), at=first, worker=0)
        sim.request(lambda site: (sleep(0.05), save(2)(site)), at=first, worker=overwriter)
        sim.call(Site.post, save(1), at=first, worker=0)
        assert sim.call(saved_number, at=second) in (1, 2)


@pytest.mark.parametrize("further", [{}, {"saves": 1}], ids=["alone", "in a batch"])
def test_a_response_ends_the_former_value_if_its_own_is_overwritten_before_it_is_sent(further):
    with two_hosts() as (sim, first, second):
        sim.call(Site.post, save(0), at=first, worker=0)
        sim.fault("stall", first, 0.1, process="replica")
        sim.request(lambda site: (sleep(0.01), save(2)(site)), at=first, worker=1)
        sim.call(Site.post, lambda site: (site.cache.update(further), save(1)(site)), at=first, worker=0)
        assert sim.call(saved_number, at=second) == 2


def test_a_value_that_is_queued_behind_that_of_another_worker_is_awaited_too():
    with two_hosts() as (sim, first, second):
        sim.request(Site.post, lambda site: site.cache.set("other", EXPORT[::-1]), at=first, worker=1)
        sleep(0.1)
        sim.call(Site.post, export, at=first, worker=0)
        assert sim.call(has_export, at=second)


def test_a_large_session_is_awaited_outside_a_request():
    with two_hosts() as (sim, first, second):
        token = sim.call(lambda site: site.sessions.log_in(1, {"draft": EXPORT}), at=first)
        assert sim.call(lambda site: site.cache.get(f"session:{token}") is not None, at=second)


def test_that_wait_ends_with_the_outage_timeout_and_the_host_is_still_awaited():
    with two_hosts(rate=200_000) as (sim, first, second):
        _, took_s = sim.call(Site.post, export, at=first, worker=0)
        assert 20 <= took_s < 21.5
        token, _ = sim.call(Site.post, lambda site: site.sessions.log_in(1), at=first, worker=0)
        assert sim.call(lambda site: site.sessions.get(token), at=second) is not None


def test_that_wait_ends_soon_after_the_other_host_has_stopped():
    with two_hosts() as (sim, first, second):
        exporting = sim.request(Site.post, export, at=first, worker=0)
        sleep(0.5)
        sim.fault("pause", second, 15)
        sleep(5)
        assert exporting.result is not None


@ROLES
def test_a_value_that_is_always_overwritten_on_its_way_starves_no_wait(one_copy_per_host):
    def rewrite(site):
        for number in range(14):
            site.cache.set("draft", bytes([number]) + EXPORT[:2_500_000])
            sleep(1)

    def order(site):
        version = site.cache.set("order", "paid")
        return version, site.cache.wait_replicated(to="all").ok

    with two_hosts(one_copy_per_host, rate=1_000_000, regions=("eu", "us")) as (sim, first, second):
        sim.call(lambda site: (save(99)(site), site.cache.wait_replicated(to="all")), at=first, worker=0)
        sim.request(rewrite, at=first, worker=0)
        sleep(1.5)
        version, is_confirmed = sim.call(order, at=first, worker=0)
        assert is_confirmed
        assert sim.call(lambda site: site.cache.get("draft", b"")[:1], at=second) not in (bytes([99]), bytes([0]))
        assert sim.call(lambda site: site.cache.wait_seen(version, 0.1), at=second)


@ROLES
@pytest.mark.parametrize("small", [lambda cache: cache.delete("export"), lambda cache: cache.set("export", "draft")])
def test_a_small_write_that_a_large_one_overwrites_at_once_still_ends_the_former_value(one_copy_per_host, small):
    def write_both(site):
        small(site.cache)
        version = site.cache.set("marker", 1)
        export(site)
        return site.cache.wait_replicated(version, to="region").ok

    with two_hosts(one_copy_per_host) as (sim, first, second):
        sim.call(Site.post, lambda site: site.cache.set("export", "former"), at=first, worker=0)
        assert sim.call(lambda site: site.cache.get("export"), at=second, worker=0) == "former"
        assert sim.call(write_both, at=first, worker=0)
        assert sim.call(lambda site: site.cache.get("export") != "former", at=second, worker=0)


def replace_by_a_tagged_export(sim, host):
    sim.call(Site.post, lambda site: site.cache.set("export", "former", ttl=900, tags=["exports"]), at=host)
    sim.request(lambda site: site.cache.set("export", EXPORT, ttl=900, tags=["exports"]), at=host)


@ROLES
@pytest.mark.parametrize("after_s", [0.2, 1.3])
@pytest.mark.parametrize(
    ("change", "length", "ttl"),
    [
        pytest.param(lambda cache: cache.set("export", "new", 300, if_present=True), 3, 300, id="if_present"),
        pytest.param(lambda cache: cache.set("export", "new", keep_ttl=True), 3, 900, id="keep_ttl"),
        pytest.param(lambda cache: cache.touch("export", 60), len(EXPORT), 60, id="touch"),
    ],
)
def test_a_change_of_a_key_whose_value_is_arriving_is_applied(one_copy_per_host, after_s, change, length, ttl):
    with two_hosts(one_copy_per_host, rate=1_500_000) as (sim, first, second):
        replace_by_a_tagged_export(sim, first)
        sleep(after_s)
        assert sim.call(lambda site: change(site.cache), at=second)
        sleep(6)
        assert sim.call(lambda site: len(site.cache.get("export")), at=first) == length
        assert ttl - 15 < sim.call(lambda site: site.cache.ttl("export"), at=first) < ttl


def test_a_change_raises_if_the_value_of_its_key_does_not_arrive_in_time():
    def change(site):
        with pytest.raises(NoAnswer):
            site.cache.set("export", "new", keep_ttl=True)

    with two_hosts(rate=200_000) as (sim, first, second):
        replace_by_a_tagged_export(sim, first)
        sleep(1.3)
        sim.call(change, at=second)
        assert sim.call(lambda site: site.cache.ttl("export"), at=first) < 900
