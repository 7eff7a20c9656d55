"""Members become hosts, under the names that the URL has, and the processes of a host are added up."""

import pytest

from crdtcache.cli.output import overview_lines
from crdtcache.cli.settings_table import settings_lines
from crdtcache.core.clock import NEVER
from crdtcache.telemetry.conditions import Condition, conditions_json
from crdtcache.telemetry.hosts import Seed, hosts_of

OWN = "eu1-gunicorn-aaaaaa-replica-bbbbbb-1"


def member(number, address, region="eu", standing="alive", **more):
    is_up = standing == "alive"
    return {
        "name": f"vm-{number}-gunicorn-5d5a8a-replica-d6f95f-7875",
        "region": region,
        "origin": f"{number:016x}",
        "generation": number,
        "address": address,
        "connected": is_up,
        "lag_ms": 2 if is_up else None,
        "standing": standing,
        "indirect": False,
        "silent_ms": 0 if is_up else 40_000,
        **more,
    }


def seed(name, *addresses, state="never reached", origins=(), is_shared=False):
    origins = [f"{each:016x}" for each in origins]
    return Seed(name=name, addresses=list(addresses), origins=origins, state=state, is_shared=is_shared)


def replica(*peers, address="10.0.0.1:7000", given=None, conditions=(), **more):
    return {
        "name": OWN,
        "cluster": "shop",
        "region": "eu",
        "origin": "f" * 16,
        "pid": 1,
        "generation": 0,
        "release": "0.13.0",
        "ready": True,
        "partial": False,
        "host": {"role": "full", "full_node": OWN},
        "advertise": address,
        "address": address,
        "keys": 1_200,
        "bytes": 2_400_000,
        "disk": "saving",
        "peers": list(peers),
        "regions": {},
        "stats": {"hits": 0, "misses": 0},
        "settings": {"peers": given, "max_bytes": 256_000_000, "path": "/data", "one_copy_per_host": "process"},
        **conditions_json(list(conditions)),
        **more,
    }


def worker(number, *peers, **more):
    host = {"role": "partial", "full_node": OWN, **more.pop("host", {})}
    own = {**member(99, "10.0.0.1:7000"), "name": OWN}
    stats = {"hits": 9, "misses": 1}
    return replica(own, *peers, name=f"worker-{number}", pid=number, partial=True, host=host, stats=stats, **more)


def states(status, seeds=None):
    return [(host["name"], host["region"], host["state"]) for host in hosts_of(status, seeds)]


URL = [seed("eu1:7000", "10.0.0.1:7000", state="this host"), seed("eu2:7000", "10.0.0.2:7000")]


def test_workers_are_no_hosts_and_a_host_that_was_never_reached_has_a_line():
    status = replica(member(5, "", indirect=True), member(6, "", indirect=True))
    assert states(status, URL) == [("eu1", "eu", "this host"), ("eu2", None, "never reached")]


def test_a_host_has_the_state_of_its_best_replica_at_any_port():
    status = replica(member(2, "10.0.0.2:7000", standing="down"), member(3, "10.0.0.2:41234"))
    assert states(status, URL)[1:] == [("eu2", "eu", "connected")]


def test_a_host_that_has_left_stays_only_while_the_url_names_it():
    status = replica(member(2, "10.0.0.2:7000", standing="left"), member(3, "10.0.0.3:7000", standing="left"))
    assert states(status, URL)[1:] == [("eu2", "eu", "left")]


def test_a_host_beyond_the_url_is_called_by_its_own_name():
    status = replica(member(3, "10.0.0.3:7000", "us", "down"))
    assert states(status, URL)[1:] == [("vm-3", "us", "lost"), ("eu2", None, "never reached")]


def test_a_member_that_needs_no_link_is_reached():
    status = replica(member(2, "10.0.0.2:7000", connected=False, silent_ms=None))
    assert states(status, URL)[1:] == [("eu2", "eu", "reached through others")]


def test_pods_behind_one_name_are_hosts_and_a_load_balancer_is_none():
    pods = [seed("", "10.0.0.1:7000", state="this host"), seed("", "10.0.0.2:7000"), seed("", "10.0.0.3:7000")]
    balancer = seed("cache:7000", "10.9.9.9:7000", origins=[2], is_shared=True)
    assert states(replica(member(2, "10.0.0.2:7000")), [*pods, balancer]) == [
        ("eu1", "eu", "this host"),
        ("vm-2", "eu", "connected"),
        ("10.0.0.3", None, "never reached"),
    ]


def test_on_localhost_the_url_tells_hosts_apart_by_their_ports():
    status = replica(member(2, "127.0.0.1:2"), address="127.0.0.1:1", given=["127.0.0.1:1", "127.0.0.1:2"])
    assert states(status) == [("127.0.0.1:1", "eu", "this host"), ("127.0.0.1:2", "eu", "connected")]
    status = replica(member(2, "127.0.0.1:2"), address="127.0.0.1:1", given=["127.0.0.1:2"])
    assert states(status) == [("127.0.0.1", "eu", "this host")]


def test_an_earlier_release_does_not_list_the_former_replica_of_its_host():
    former = member(2, "10.0.0.1:7000", standing="left", name="eu1-gunicorn-aaaaaa-replica-cccccc-2")
    status = replica(former, address="10.0.0.1:41234", given=["eu1:7000"])
    assert states(status) == [("eu1", "eu", "this host")]


def test_a_healthy_pair_has_six_lines():
    status = replica(member(2, "10.0.0.2:7000", release="0.14.0", generation=7_188_000))
    status["hosts"] = hosts_of(status, URL, {2: 256_000_000}, now_ms=7_200_000)
    assert list(overview_lines([worker(2), status, worker(3)])) == [
        "shop: ready, 2 of 2 hosts reached",
        "region eu",
        "  eu1  this host, release 0.13.0, up 2 h",
        "  eu2  connected, lag 2 ms, release 0.14.0, up 12 s",
        "this host: 1,200 keys, 2.4 MB of 256.0 MB, 2 workers, 20 lookups, 90.0 % of them hits",
        "disk: saving in /data",
    ]


def test_a_host_shows_each_release_that_runs_there():
    status = replica(
        member(2, "10.0.0.1:41234", release="0.14.0"),
        member(3, "10.0.0.2:7000", release="0.13.0"),
        member(4, "10.0.0.2:41234", release="0.13.0"),
        member(5, "10.0.0.2:41235", release="0.14.0", standing="left"),
    )
    assert [host["release"] for host in hosts_of(status, URL)] == ["0.13.0 and 0.14.0", "0.13.0"]


def test_another_memory_limit_is_named():
    status = replica(member(2, "10.0.0.2:7000"))
    for limit, text in ((20_000_000, "20.0 MB"), (NEVER, "none")):
        status["hosts"] = hosts_of(status, URL, {2: limit})
        line = list(overview_lines([status]))[3]
        assert line.startswith(f"  eu2  connected, lag 2 ms, max_bytes differs: {text} there, 256.0 MB here, up ")


def test_a_condition_that_workers_repeat_is_shown_once():
    nodes = [
        worker(2, conditions=[Condition("link", "us", "silent for 9 s")], ready=False),
        replica(conditions=[Condition("link", "us", "silent for 10 s")]),
    ]
    lines = list(overview_lines(nodes))
    assert lines[0].startswith("shop: NOT READY in 1 of 2 processes")
    assert [line for line in lines if line.startswith("!")] == ["! silent for 10 s"]


def test_a_worker_at_a_neighbour_is_named_with_that_host():
    neighbour = member(2, "10.0.0.2:7000")
    status = worker(2, neighbour, host={"neighbour": neighbour["name"], "full_node": neighbour["name"]})
    status["peers"] = [neighbour]
    status["hosts"] = hosts_of(status)
    assert "1 worker here follows the replica of vm-2" in overview_lines([status])


@pytest.mark.parametrize("given", [["eu1:7000", "vm-2:7000"], ["10.0.0.1:7000", "10.0.0.2:7000"]])
@pytest.mark.parametrize("standing", ["alive", "down", "left"])
def test_a_worker_at_a_neighbour_does_not_take_its_killed_replica_for_another_host(given, standing):
    neighbour = member(2, "10.0.0.2:7000")
    killed = member(1, "10.0.0.1:7000", standing=standing, name=OWN, connected=False)
    status = worker(2, host={"neighbour": neighbour["name"], "full_node": neighbour["name"]}, given=given)
    status |= {"name": "eu1-gunicorn-aaaaaa-2", "peers": [neighbour, killed]}
    own, other = (each.removesuffix(":7000") for each in given)
    assert states(status) == [(own, "eu", "this host"), (other, "eu", "connected")]
    assert hosts_of(status)[0]["replicas"] == []


def test_a_worker_claims_no_replica_by_a_host_name_that_its_neighbour_has_too():
    neighbour = member(2, "10.0.0.2:7000", name=OWN)
    third = member(3, "10.0.0.3:7000", name="eu1-gunicorn-cccccc-replica-dddddd-3")
    status = worker(2, host={"neighbour": OWN, "full_node": OWN})
    status |= {"name": "eu1-gunicorn-eeeeee-2", "peers": [neighbour, third]}
    assert [state for _, _, state in states(status)] == ["this host", "connected", "connected"]


def test_the_settings_of_a_host_are_one_table_in_units_with_the_defaults_last():
    def with_ttl(number, ttl):
        status = worker(number, setting_sources={"stale_ttl": "default", "max_bytes": "the code", "ttl": "the code"})
        status["settings"] |= {"stale_ttl": 0.0, "ttl": ttl}
        return status

    nodes = [with_ttl(2, 5_400.0), with_ttl(3, 0.5), replica(setting_sources={"max_bytes": "the code"})]
    assert [" ".join(line.split()) for line in settings_lines(nodes)][1:] == [
        "max_bytes the code 256MB",
        "ttl the code 90m (pid 2)",
        "ttl the code 0.5s (pid 3)",
        "stale_ttl default 0",
    ]


def test_a_condition_calls_a_host_as_the_table_does():
    peer = member(2, "10.0.0.2:7000", connected=False, silent_ms=30_000)
    name = peer["name"]
    conditions = [Condition("link", name, f"{name} runs"), Condition("second-replica", "", f"it is {name}, here")]
    status = replica(peer, conditions=conditions)
    status["hosts"] = hosts_of(status, URL)
    assert list(overview_lines([status]))[-2:] == ["! eu2 runs", f"! it is {name}, here"]
