"""Which members an election needs, by what one replica knows of them."""

from types import SimpleNamespace

import pytest

from crdtcache.core.clock import Reading
from crdtcache.core.members.member_list import MemberState
from crdtcache.runtime.waits.confirmed_add import lost_voters, reaches_all_regions

NOW = Reading(0, 5_000_000_000)


def member(name, *, ended=False):
    """A member such as "eu a:1", which has its region and its address. A "?" advertises none."""
    region, address = name.split()
    record = SimpleNamespace(origin=name, name=name, region=region, advertise="" if "?" in address else address)
    return SimpleNamespace(record=record, claim=SimpleNamespace(ended=ended))


def reaches(*, up="", down="", ended="", addresses=None, gone=(), second_ways=()):
    """The verdict of "eu a:1". `addresses` has what it knows of each address that it dials."""
    alive = [member(name) for name in up.split(", ") if name]
    held = alive + [member(name) for name in down.split(", ") if name]
    held += [member(name, ended=True) for name in ended.split(", ") if name]
    usual = {"seed": True, "own": False, "origin": 0}
    contacts = {address: SimpleNamespace(**usual | known) for address, known in (addresses or {}).items()}
    book = SimpleNamespace(addresses=contacts, gone=gone, second_ways=lambda: second_ways)
    replica = SimpleNamespace(
        profile=SimpleNamespace(region="eu", advertise="a:1"),
        members=SimpleNamespace(up=lambda: alive, held=lambda _: held, known=dict(enumerate(held))),
        links=SimpleNamespace(directory=SimpleNamespace(book=book)),
    )
    return reaches_all_regions(replica, NOW)


CASES = {
    "alone": (True, {}),
    "all are up": (True, {"up": "eu b:1, us c:1"}),
    "a minority is down": (True, {"up": "us b:1", "down": "us c:1"}),
    "a region is down": (False, {"up": "eu b:1, eu c:1", "down": "us d:1"}),
    "half are down": (False, {"up": "eu b:1", "down": "eu c:1, eu d:1"}),
    "most members, but half of the hosts": (False, {"up": "eu a:2, eu a:3", "down": "eu b:1"}),
    "most hosts, but half of the members": (False, {"up": "eu b:1", "down": "eu c:1, eu c:2"}),
    "a member of a reached host is cut off": (False, {"down": "eu a:2"}),
    "a member has ended beside its successor": (True, {"ended": "eu a:2"}),
    "a host has ended": (False, {"ended": "eu b:1"}),
    "the ended members of a host count as one": (True, {"up": "eu b:1", "ended": "eu c:1, eu c:2"}),
    "members without an address are hosts of their own": (True, {"up": "eu ?1, eu ?2", "down": "eu b:1, eu c:1"}),
    "a seed has never answered": (False, {"addresses": {"b:1": {}}}),
    "such a seed is a member": (False, {"addresses": {"a:2": {}}}),
    "such a seed is a host": (False, {"up": "eu a:2, eu a:3", "addresses": {"b:1": {}}}),
    "an address that is no seed": (True, {"addresses": {"b:1": {"seed": False}}}),
    "a seed that is this node": (True, {"addresses": {"b:1": {"own": True}}}),
    "a seed that has answered": (True, {"addresses": {"b:1": {"origin": 7}}}),
    "a seed that others have met": (True, {"up": "eu b:1", "down": "eu c:1", "addresses": {"c:1": {}}}),
    "a seed whose name is gone": (True, {"addresses": {"b:1": {}}, "gone": ["b:1"]}),
    "the other family of a seed's name": (True, {"addresses": {"b:1": {}}, "second_ways": ["b:1"]}),
}


@pytest.mark.parametrize("case", CASES)
def test_a_job_needs_each_region_and_most_members_and_hosts(case):
    may_elect, known = CASES[case]
    assert reaches(**known) is may_elect


@pytest.mark.parametrize(
    ("is_lost", "facts"),
    [
        (False, {}),
        (True, {"is_refused": True}),
        (True, {"state": MemberState.SUSPECT}),
        (False, {"is_refused": True, "indirect_ack_ns": 4_500_000_000}),
        (False, {"state": MemberState.SUSPECT, "link": 1}),
        (False, {"state": MemberState.SUSPECT, "down_ns": 0}),
    ],
    ids=["link broke", "port closed", "suspect", "others hear it", "linked again", "never linked"],
)
def test_a_member_seems_crashed_only_if_its_link_has_broken_and_nobody_hears_it(is_lost, facts):
    usual = {"link": None, "down_ns": 4_000_000_000, "indirect_ack_ns": 0, "is_refused": False}
    peer = SimpleNamespace(**usual | facts, record=SimpleNamespace(origin=7))
    peer.claim = SimpleNamespace(state=facts.get("state", MemberState.ALIVE))
    replica = SimpleNamespace(
        members=SimpleNamespace(up=lambda: [peer]),
        links=SimpleNamespace(directory=SimpleNamespace(is_port_closed=lambda each: each.is_refused)),
    )
    assert lost_voters(replica, NOW) == ({7: 1.0} if is_lost else {})
