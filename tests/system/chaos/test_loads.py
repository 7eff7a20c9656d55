"""Cached functions in two regions that are 100 ms apart, while what they read is changed in both."""

import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from crdtcache.testing import LocalCluster
from tests.system.chaos.crew import FULL, sized

pytestmark = pytest.mark.chaos

_SETTLED_S = 1.0  # after the last change


def test_no_region_shows_an_old_result_a_second_after_the_last_change(figure):
    """Each race has a key of its own, with loads, sets, deletes and invalidations at random moments in both regions."""
    table: dict[int, int] = {}  # the source: all regions read and write it directly
    with LocalCluster(2, regions=["eu", "us"]) as cluster:
        cluster.latency("100ms")

        def cached(node):
            @node.cached(ttl="1h", key="row:{number}", ignore=["slow_s"])
            def load(number, slow_s):
                time.sleep(slow_s / 2)
                found = table[number]
                time.sleep(slow_s / 2)
                return found

            return load

        loads = [cached(node) for node in cluster]

        def race(seed: int) -> list[str]:
            rng, one_change = random.Random(seed), threading.Lock()
            table[seed] = 0

            def act(at_s: float, kind: str, where: int, slow_s: float) -> None:
                time.sleep(at_s)
                load = loads[where]
                if kind == "load":
                    load(seed, slow_s)
                    return
                with one_change:
                    table[seed] += 1
                    if kind == "set":
                        load.put(table[seed], seed, 0)
                    elif kind == "invalidate":
                        load.invalidate(seed, 0)
                    else:
                        cluster[where].delete(load.key(seed, 0))
                    time.sleep(0.003)  # of two changes in the same millisecond, either may win

            kinds = ["load", "load", "load", "set", "delete", "invalidate"]
            plan = [(rng.uniform(0, 0.3), rng.choice(kinds), rng.randrange(2), rng.uniform(0, 0.3)) for _ in range(8)]
            with ThreadPoolExecutor(len(plan)) as threads:
                for done in [threads.submit(act, *step) for step in plan]:
                    done.result()
            time.sleep(_SETTLED_S)
            assert FULL or all(node.wait_replicated(to="all", timeout=60).ok for node in cluster)  # on a busy machine
            shown = [load.peek(seed, 0) for load in loads]
            now = [load(seed, 0) for load in loads]
            return [f"seed {seed}: {plan} ended with {shown}, not {table[seed]}"] if now != [table[seed]] * 2 else []

        races = sized(100, 1_000)
        with ThreadPoolExecutor(25) as threads:
            old = [line for lines in threads.map(race, range(races)) for line in lines]
    assert not old, old[0]
    figure(f"{races} races of 8 loads and changes: no old value {_SETTLED_S:g} s after the last change")
