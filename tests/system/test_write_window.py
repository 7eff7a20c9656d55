"""A bulk writer keeps the pace of its region, and loses nothing. Whole hosts run in virtual time."""

import asyncio
import random
import time

import pytest

from crdtcache.cache.state import write_window
from crdtcache.contrib._shared.internals import Internals
from crdtcache.contrib._shared.request_writes import Writes
from crdtcache.followers.protocol import near_cache
from crdtcache.testing import Simulation, sleep

KEYS = [f"row:{number}" for number in range(1_500)]
STEP = 16  # writes from one checkpoint to the next
SLOW_LINK = 20_000  # bytes a second


@pytest.fixture(autouse=True)
def small_window(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(write_window, "_STEP", STEP * write_window.WRITE_COST)


def hosts(n: int = 2, **settings) -> Simulation:
    return Simulation(
        lambda cache: cache, n, **{"regions": ("eu",), "maxsize": None, "one_copy_per_host": "process", **settings}
    )


def value_of(key: str) -> bytes:
    return random.Random(key).randbytes(100)


def set_many(cache) -> None:
    cache.set_many({key: value_of(key) for key in KEYS})


def single_sets(cache) -> None:
    for key in KEYS:
        cache[key] = value_of(key)


def loads(cache) -> None:
    for key in KEYS:
        cache.get_or_set(key, lambda key=key: value_of(key))


def increments(cache) -> None:
    for key in KEYS:
        cache.incr(key)


async def plain_sets_in_a_loop(cache) -> None:
    single_sets(cache)


def seconds_of(sim: Simulation, job, at: str = "eu-1", worker: int = 0) -> float:
    began = sim.now
    sim.call(job, at=at, worker=worker)
    return sim.now - began


@pytest.mark.sampled
@pytest.mark.parametrize("job", [set_many, single_sets, loads, increments, plain_sets_in_a_loop])
def test_a_job_stays_close_to_the_other_host(job) -> None:
    with hosts() as sim:
        sim.fault("throttle", "eu-2", 100, by=SLOW_LINK)
        sim.call(job, at="eu-1")
        assert sim.call(len, at="eu-2") >= len(KEYS) - 10 * STEP


@pytest.mark.parametrize("job", [set_many, single_sets])
def test_an_embedded_node_keeps_the_pace_too(job) -> None:
    with hosts(one_copy_per_host=False) as sim:
        sim.fault("throttle", "eu-2", 100, by=SLOW_LINK)
        sim.call(job, at="eu-1")
        assert sim.call(len, at="eu-2") >= len(KEYS) - 10 * STEP - 1_024  # the C code is paced between batches


def test_a_mass_delete_stays_close_to_the_other_host() -> None:
    with hosts() as sim:
        sim.call(set_many, at="eu-1")
        sim.fault("throttle", "eu-2", 100, by=SLOW_LINK)
        assert sim.call(lambda cache: cache.delete_many(KEYS), at="eu-1") == len(KEYS)
        assert sim.call(len, at="eu-2") <= 10 * STEP


def test_a_mass_invalidation_outgrows_no_queue(monkeypatch: pytest.MonkeyPatch) -> None:
    tagged = KEYS[::100]
    monkeypatch.setattr(near_cache, "_NEAR_BYTES", 400_000)
    with hosts(max_bytes=400_000) as sim:
        sim.call(lambda cache: [cache.set(key, "old", tags=[key]) for key in tagged], at="eu-2")
        sim.settle()
        sim.call(lambda cache: cache.invalidate_tags(KEYS), at="eu-1")
        assert sim.call(lambda cache: cache.wait_replicated(to="region").ok, at="eu-1")
        assert sim.call(lambda cache: cache.get_many(tagged), at="eu-2") == {}


def test_a_node_that_has_written_alone_keeps_the_pace_of_a_peer_that_returns() -> None:
    with hosts(one_copy_per_host=False) as sim:
        sim.fault("cut", "eu-2", 10)
        sleep(6)
        sim.call(lambda cache: cache.set_many(dict.fromkeys(KEYS[: 3 * STEP], 1)), at="eu-1")
        sim.settle()
        sim.fault("throttle", "eu-2", 100, by=SLOW_LINK)
        sim.call(set_many, at="eu-1")
        assert sim.call(len, at="eu-2") >= len(KEYS) - 10 * STEP


def test_a_burst_of_a_request_waits_for_nobody() -> None:
    with hosts() as sim:
        sim.fault("pause", "eu-2", 10)
        assert seconds_of(sim, lambda cache: cache.set_many(dict.fromkeys(KEYS[: 14 * STEP], 1))) < 0.1


@pytest.mark.parametrize("fault", ["crash", "power", "pause", "cut", "choke"])
def test_a_job_goes_on_within_five_seconds_without_a_host(fault: str) -> None:
    with hosts(3) as sim:
        sim.fault(fault, "eu-3", 8)
        assert seconds_of(sim, set_many) < 5
        sim.settle()
        assert sim.call(len, at="eu-3") == len(KEYS)


@pytest.mark.parametrize("fault", ["cut", "throttle"])
def test_no_job_waits_for_another_region(fault: str) -> None:
    with hosts(3, regions=("eu", "us")) as sim:
        sim.fault(fault, "us", 30, by=SLOW_LINK)
        assert seconds_of(sim, set_many) < 1


def test_a_job_stops_waiting_for_a_host_that_is_skipped_as_slow() -> None:
    with hosts(3) as sim:
        sim.fault("delay", "eu-3", 100, by=0.3)
        sim.call(set_many, at="eu-1")
        assert seconds_of(sim, set_many) < 1


def test_awaited_writes_let_their_loop_go_on() -> None:
    async def longest_stall(cache) -> float:
        async def write(keys: list[str]) -> None:
            for key in keys:
                await cache.aset(key, value_of(key))

        writers = asyncio.gather(*[write(KEYS[first::30]) for first in range(30)])
        stalls = []
        while not writers.done():
            began = time.monotonic()
            await asyncio.sleep(0.02)
            stalls.append(time.monotonic() - began)
        return max(stalls)

    with hosts() as sim:
        sim.fault("throttle", "eu-2", 100, by=2 * SLOW_LINK)
        assert sim.call(longest_stall, at="eu-1") < 0.05
        assert sim.call(len, at="eu-2") >= len(KEYS) - 26 * STEP


def test_requests_pass_a_job_of_their_own_process_that_waits() -> None:
    def serve_requests(cache) -> None:
        for number in range(3 * STEP):
            with Writes({}, lambda: [cache], 1):
                cache.set("visit", number)

    with hosts() as sim:
        sim.fault("pause", "eu-2", 10)
        sim.request(set_many, at="eu-1")
        sleep(0.5)
        assert seconds_of(sim, serve_requests) < 0.1
        assert sim.call(len, at="eu-1") < len(KEYS)


def test_a_request_is_confirmed_beside_a_job() -> None:
    def log_out(cache) -> bool:
        cache.delete("session")
        return cache.wait_replicated(to="region", timeout=1).ok

    with hosts(workers=2) as sim:
        sim.fault("throttle", "eu-2", 100, by=SLOW_LINK)
        sim.request(set_many, at="eu-1", worker=0)
        sleep(2)
        assert sim.call(log_out, at="eu-1", worker=1)
        assert sim.call(len, at="eu-2") < len(KEYS)


@pytest.mark.parametrize(("timeout", "has_all"), [(None, True), (0.1, False)])
def test_a_close_waits_for_progress_unless_it_has_a_timeout(timeout: float | None, has_all: bool) -> None:
    def job(cache) -> None:
        cache.set_many({key: value_of(key) for key in KEYS[:100]})
        cache.close(timeout)

    with hosts(workers=2, close_timeout=0.1) as sim:
        sim.fault("throttle", "eu-2", 100, by=SLOW_LINK / 4)
        sim.call(job, at="eu-1", worker=0)
        assert (sim.call(len, at="eu-2") == 100) == has_all


def test_a_close_waits_for_the_region_also_at_the_successor_of_a_killed_replica() -> None:
    closed = []

    def job(cache) -> None:
        set_many(cache)
        cache.close()
        closed.append(True)

    with hosts(workers=2) as sim:
        sim.fault("throttle", "eu-2", 100, by=SLOW_LINK)
        sim.request(job, at="eu-1", worker=0)
        sleep(4)  # more writes are left than a close would just hand to its replica
        assert not closed
        sim.fault("kill", "eu-1", 30, process="replica")
        for _ in range(100):
            sleep(0.1)
            if closed:
                break
        assert closed
        assert sim.call(len, at="eu-2") == len(KEYS)


@pytest.mark.parametrize("fault", ["stall", "kill"])
def test_a_job_waits_for_its_replica_before_its_queue_overflows(fault: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def job(cache) -> bool:
        for price in range(10):
            cache.set_many(dict.fromkeys(KEYS[:100], price))
        return cache.wait_replicated(to="region", timeout=20).ok

    monkeypatch.setattr(near_cache, "_NEAR_BYTES", 200_000)
    with hosts(max_bytes=200_000) as sim:
        sim.fault(fault, "eu-1", 8, process="replica")
        assert sim.call(job, at="eu-1")
        assert sim.call(lambda cache: {cache.get(key) for key in KEYS[:100]}, at="eu-2") == {9}


def test_a_close_waits_for_an_absent_replica_also_long_after_the_last_write() -> None:
    def job(cache) -> None:
        set_many(cache)
        time.sleep(2)
        cache.close()

    with hosts(workers=2, close_timeout=1) as sim:
        sim.fault("stall", "eu-1", 9, process="replica")
        sim.call(job, at="eu-1", worker=0)
        sleep(5)
        assert sim.call(len, at="eu-2") == len(KEYS)


@pytest.mark.parametrize("host", ["eu-1", "eu-2"])
def test_a_wait_that_timed_out_shows_for_a_minute(host: str) -> None:
    def shown(cache) -> tuple[int, bool]:
        kinds = [condition["kind"] for condition in cache.status()["condition_records"]]
        return cache.stats()["waits_timed_out"], "unconfirmed" in kinds

    def change(cache) -> bool:
        cache.set("price", 1)
        return Internals(cache).waiting.wait_region(1)

    with hosts() as sim:
        assert sim.call(change, at="eu-1")
        assert sim.call(shown, at="eu-1") == (0, False)
        sim.fault("stall", host, 2, process="replica")
        assert not sim.call(change, at="eu-1")
        assert sim.call(shown, at="eu-1") == (1, True)
        sleep(61)
        assert sim.call(shown, at="eu-1") == (1, False)
