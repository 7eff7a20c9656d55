"""Connections with a round trip of seconds come up with the default timeouts."""

import random

import pytest

from crdtcache import Tuning
from crdtcache.core.members.address_directory import Directory
from crdtcache.core.members.member_list import Members
from crdtcache.core.wire.messages import Hello
from tests.memory import MemoryCluster

ADDRESS = "10.0.0.1:2738"


def test_regions_connect_over_a_round_trip_of_seconds_and_stay_connected():
    with MemoryCluster(2, regions=["eu", "ap"], secret="regions-3fJq8ZkX1vLr7TbN5mHc2WdY9sGa") as cluster:
        eu, ap = cluster
        cluster.cut("eu", "ap")
        cluster.latency("1s")
        cluster.heal()
        eu["greeting"] = "hello"
        cluster.advance("20s")
        assert ap["greeting"] == "hello"
        lost = []
        eu.on("peer_down")(lost.append)
        cluster.advance("15s")
        assert not lost
        for node, other in (eu, "ap"), (ap, "eu"):
            [condition] = node.status()["conditions"]
            assert condition.startswith(f"the link to {other} is slow")
        ap.evict("greeting")
        assert ap.fetch("greeting") == "hello"


def timeouts_ms(directory: Directory, dials: int) -> list[int]:
    found = []
    for _ in range(dials):
        found.append(directory.book.timeout_ms(ADDRESS))
        directory.book.failed(ADDRESS, 10**9)
    return found


def test_an_unknown_seed_gets_more_time_after_one_failure():
    directory = Directory(Members(99, Tuning()), random.Random(1))
    directory.book.learn_seeds([ADDRESS], 0)
    assert timeouts_ms(directory, 3) == [1_000, 4_000, 4_000]


@pytest.mark.parametrize(
    ("round_trip_ms", "expected"), [(1, [1_000, 1_000, 1_000, 1_000, 4_000, 1_000]), (1_100, [2_200, *[4_000] * 5])]
)
def test_a_known_member_is_dialled_by_its_round_trip(round_trip_ms, expected):
    directory = Directory(Members(99, Tuning()), random.Random(1))
    member = directory.up(Hello(2, 2, "c", 1, "n1", "r", "", 1, 1, ADDRESS, 1, False), 1, 10**9, None)
    member.round_trip_ms = round_trip_ms
    assert timeouts_ms(directory, 6) == expected
