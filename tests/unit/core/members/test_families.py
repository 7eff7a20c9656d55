"""The IPv4 and IPv6 addresses of a name are two ways to the same hosts."""

import random

import pytest

from crdtcache.core.clock import MS
from crdtcache.core.replica import Replica
from crdtcache.network.connecting import seed_lookup
from tests.unit.core.test_partitions import at

FOUR = [f"10.0.0.{number}:99" for number in (1, 2, 3)]
SIX = [f"[2001:db8::{number}]:99" for number in (1, 2, 3)]
both_ways = pytest.mark.parametrize(("good", "bad"), [(FOUR, SIX), (SIX, FOUR)], ids=["IPv4", "IPv6"])


def replica(origin, advertise=""):
    given = {"cluster": "c", "generation": at(1).wall_ms, "rng": random.Random(origin), "reading": at(1)}
    return Replica(origin=origin, name=f"n{origin}", advertise=advertise, **given)


def started(good, *, is_pool=False):
    """The first of three hosts, which has found itself in the family `good`."""
    own = replica(1, good[0])
    names = {"web:99": FOUR + SIX} if is_pool else {f"web{n}:99": [FOUR[n], SIX[n]] for n in range(3)}
    own.links.directory.book.note_names(names, [])
    own.links.learn_seeds(FOUR + SIX, at(1))
    own.links.directory.book.failed(good[0], at(1).mono_ns, own=True)
    return own


def fail(own, addresses, *, port_closed=False):
    for address in addresses:
        own.links.dial_failed(address, at(2), port_closed=port_closed)


def link(own, number, address):
    assert own.links.connected(number, replica(number, address).links.hello(at(1)), at(1), dialed=address) is None


@both_ways
@pytest.mark.parametrize("is_pool", [False, True])
@pytest.mark.parametrize("is_refused", [False, True])
def test_a_family_that_fails_hides_nobody_once_the_other_has_answered(good, bad, is_pool, is_refused):
    own = started(good, is_pool=is_pool)
    link(own, 2, good[1])
    link(own, 3, good[2])
    fail(own, bad, port_closed=is_refused)
    book = own.links.directory.book
    assert own.joining.silent_seeds() == []
    assert not set(bad) & set(own.partitions.review(at(2)).unreachable)
    assert book.all_answered()
    assert not book.may_hide_members(at(2).mono_ns + MS)


@both_ways
def test_a_host_that_has_not_started_needs_to_refuse_in_one_family_only(good, bad):
    own = started(good)
    fail(own, good[1:], port_closed=True)
    fail(own, bad)
    assert own.joining.silent_seeds() == []


@both_ways
@pytest.mark.parametrize("is_refused", [False, True])
def test_a_silent_host_is_awaited_although_a_firewall_refuses_the_other_family(good, bad, is_refused):
    own = started(good)
    link(own, 2, good[1])
    fail(own, good[2:])
    fail(own, bad, port_closed=is_refused)
    assert own.joining.silent_seeds() == good[2:]


@both_ways
def test_each_address_is_tried_once(good, bad):
    own = started(good)
    fail(own, good[1:], port_closed=True)
    assert own.joining.silent_seeds() == bad


@pytest.mark.parametrize(("hosts", "is_pool"), [("10.0.0.1 ::2", False), ("10.0.0.1 ::2 ::3", True)])
def test_only_several_addresses_of_one_family_come_and_go(monkeypatch, hosts, is_pool):
    monkeypatch.setattr(seed_lookup, "hosts_of", lambda _: hosts.split())
    seeds = seed_lookup.Seeds("web")
    seed_lookup.LookupRound(seeds, lambda work: work(), lambda: None).advance()
    assert len(seeds.answers().addresses) == len(hosts.split())
    assert bool(seeds.pooled) is is_pool
