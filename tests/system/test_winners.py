"""Of simultaneous calls that store a missing key, one wins: in a region, or with `confirm="all"` anywhere."""

import asyncio
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from crdtcache import LockError, NoAnswer
from crdtcache.testing import LocalCluster, Simulation, sleep
from tests.extras import needed

TOKEN = "UYSXvRbEYBgbIbGoXAxWv9tUkHj0lkNU"
PRODUCTION = {"one_copy_per_host": "process", "path": "data"}
CALLS = {
    "add": lambda cache, key: cache.add(key, 1, ttl=60),
    "aadd": lambda cache, key: asyncio.run(cache.aadd(key, 1)),
    "counter": lambda cache, key: cache.add(key, 1, counter=True),
    "setdefault": lambda cache, key: cache.setdefault(key, cache.name) == cache.name,
    "if_absent": lambda cache, key: cache.set(key, 1, if_absent=True) is not None,
    "aset": lambda cache, key: asyncio.run(cache.aset(key, 1, if_absent=True)) is not None,
    "pin": lambda cache, key: cache.set(key, 1, ttl=60, if_absent=True, pin=True) is not None,
    "tags": lambda cache, key: cache.set(key, 1, ttl=60, if_absent=True, tags=["team"]) is not None,
    "regional": lambda cache, key: cache.namespace("eu", regional=True).add(key, 1),
    "partition_ttl": lambda cache, key: cache.namespace("brief", partition_ttl=60).add(key, 1),
}


def at_once(sim, call, *arguments):
    calls = [sim.request(call, *arguments, at=host) for host in sim.hosts]
    sim.settle()
    return [each.result for each in calls]


@pytest.mark.parametrize("set_up", [{}, PRODUCTION], ids=["replicas", "workers"])
def test_each_call_has_one_winner_in_its_region(set_up):
    with Simulation(lambda cache: cache, 3, **set_up) as sim:
        sleep(2)
        winners = {name: at_once(sim, call, name).count(True) for name, call in CALLS.items()}
        assert winners == dict.fromkeys(CALLS, 1)
        assert not any(sim.call(call, name) for name, call in CALLS.items() if name != "setdefault")


def run_once(cache, key):
    try:
        return cache.add(key, "taken", ttl="1h", confirm="all")
    except NoAnswer:
        return None


def run_locked(cache, key):
    with suppress(LockError), cache.lock(key, timeout=0, confirm="all"):
        sleep(5)
        return True
    return False


@pytest.mark.parametrize("count", [20, pytest.param(1_000, marks=pytest.mark.long)])
def test_simultaneous_elections_in_three_regions_have_one_winner_each(count):
    with Simulation(lambda cache: cache, 6, regions=["eu", "us", "ap"], **PRODUCTION) as sim:
        sleep(5)
        calls = [(job, sim.request(run_once, job, at=host)) for job in range(count) for host in sim.hosts]
        sim.settle()
        assert Counter(call.result for _, call in calls) == {True: count, False: 5 * count}
        assert {job for job, call in calls if call.result} == set(range(count))
        assert at_once(sim, run_locked, "report").count(True) == 1


def test_nobody_wins_without_a_region_but_a_lost_host_is_left_out():
    with Simulation(lambda cache: cache, 4, regions=["eu", "us"], **PRODUCTION) as sim:
        sleep(5)
        sim.fault("cut", "us", 100)
        unnoticed = [sim.request(run_once, "monday", at=region) for region in ("eu", "us")]
        sleep(30)
        noticed = [sim.call(run_once, "tuesday", at=host) for host in sim.hosts]
        assert [call.result for call in unnoticed] + noticed == [None] * 6
        sleep(100)
        assert at_once(sim, run_once, "monday").count(True) == 1
        sim.fault("power", sim.hosts[-1], 100)
        assert sim.call(run_once, "wednesday", at=sim.hosts[0])


@pytest.mark.parametrize("hosts", [2, 3])
def test_a_stalled_host_is_no_second_winner_after_the_loss_of_the_first(hosts):
    def redeem(cache):
        with suppress(NoAnswer):
            return cache.add("code", True, ttl="10m", confirm="region")
        return False

    with Simulation(lambda cache: cache, hosts, **PRODUCTION) as sim:
        stalled, lost, *_ = sim.hosts
        sleep(1)
        sim.fault("delay", stalled, 0.01, by=0.03)
        calls = [sim.request(redeem, at=lost)]
        sleep(0.005)
        sim.fault("delay", stalled, 0.01, by=2.2)
        calls.append(sim.request(redeem, at=stalled))
        sleep(0.005)
        sim.fault("stall", stalled, 2.5, process="replica")
        sleep(2.1)
        sim.fault("power", lost, 60)
        for _ in range(10):
            sleep(1)
            calls += [sim.request(redeem, at=host) for host in sim.hosts if host != lost]
        sleep(25)
        assert [call.result for call in calls].count(True) == 1


def in_transaction(client, key):
    return client.pipeline().set(key, "mine", nx=True, px=60_000).execute()[0]


COMMANDS = {
    "SET NX": lambda client, key: client.set(key, "mine", nx=True),
    "MSETNX": lambda client, key: client.msetnx({key: "mine"}),
    "MULTI": in_transaction,
    "lock": lambda client, key: client.lock(key, timeout=600).acquire(blocking=False),
    "script": lambda client, key: client.eval("return redis.call('setnx', KEYS[1], 'mine')", 1, key),
}


def test_the_ports_have_one_winner_and_lose_no_increment():
    redis = needed("redis")
    web_client = needed("starlette.testclient").TestClient

    def has_won(command, client, key):
        with suppress(redis.ResponseError):
            return bool(command(client, key))
        return False

    def put(node, **headers):
        with web_client(node.web_app(TOKEN), headers={"authorization": f"Bearer {TOKEN}"}) as client:
            return client.put("/keys/page", content=b"1", headers=headers).status_code

    with LocalCluster(2, resp="127.0.0.1:0") as cluster, ThreadPoolExecutor(2) as pool:
        clients = [redis.Redis(port=int(node.status()["resp"].rpartition(":")[2])) for node in cluster]
        cluster.latency("100ms", *cluster)
        for name, command in COMMANDS.items():
            assert sum(pool.map(has_won, [command] * 2, clients, [name] * 2)) == 1, name
        assert sorted(pool.map(lambda node: put(node, **{"if-none-match": "*"}), cluster)) == [201, 412]
        assert put(cluster[0], **{"if-match": '"1"'}) == 501
        clients[0].delete("MULTI")
        assert "MULTI" not in cluster[1]
        with pytest.raises(redis.ResponseError, match="INCRBY"):
            clients[0].incrbyfloat("spent", 0.5)
        for client in clients:
            client.close()
