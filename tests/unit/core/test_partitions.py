"""B4: when a seed without a running member counts as unreachable."""

import random

import pytest

from crdtcache.core.clock import MS, Reading
from crdtcache.core.members.member_list import MemberState
from crdtcache.core.replica import Replica

SEED = "192.0.2.2:2738"


def at(seconds):
    return Reading(1_700_000_000_000 + 1_000 * seconds, 1_000 * MS * seconds)


def replica(origin, advertise=""):
    given = {"cluster": "c", "generation": at(1).wall_ms, "rng": random.Random(origin), "reading": at(1)}
    return Replica(origin=origin, name=f"n{origin}", advertise=advertise, **given)


@pytest.mark.parametrize(
    ("is_refused", "is_pod", "counts"),
    [(True, False, [False, False]), (False, False, [True, True]), (False, True, [False, True])],
    ids=["a stopped service", "a silent host", "an ended pod that is still in the DNS"],
)
def test_the_address_of_a_member_that_has_left(is_refused, is_pod, counts):
    own = replica(1)
    own.links.learn_seeds([SEED], at(1))
    own.links.directory.book.pooled = {SEED} if is_pod else ()
    assert own.links.connected(1, replica(2, SEED).links.hello(at(1)), at(1), dialed=SEED) is None
    member = own.members.known[2]
    own.members.believe(member, member.claim._replace(state=MemberState.LEFT))
    own.links.disconnected(1, at(5))
    own.links.dial_failed(SEED, at(6), port_closed=is_refused)
    assert [SEED in own.partitions.review(at(seconds)).unreachable for seconds in (40, 200)] == counts


@pytest.mark.parametrize(
    ("case", "counts"),
    [
        ("a pod that is listed later", False),
        ("pods beside a ready host", False),
        ("pods beside a worker of this host", True),
        ("one host of three", False),
        ("two hosts of four", True),
    ],
)
def test_a_seed_that_has_only_refused(case, counts):
    own = replica(1, "192.0.2.1:2738")
    peer = "192.0.2.1:2739" if "worker" in case or "later" in case else "192.0.2.9:2738"
    running = [own.profile.advertise, peer]
    closed = [SEED] if "three" in case else [SEED, "192.0.2.3:2738"]
    own.links.directory.book.pooled = set(closed) if "pod" in case else ()
    if "later" in case:
        own.links.learn_seeds(running, at(1))
    own.links.learn_seeds(running + closed, at(1))
    own.links.connected(1, own.links.hello(at(1)), at(1), dialed=own.profile.advertise)
    assert own.links.connected(2, replica(2, peer).links.hello(at(1)), at(1), dialed=peer) is None
    own.links.dial_failed(SEED, at(2), port_closed=True)
    assert (SEED in own.partitions.review(at(2)).unreachable) == counts
