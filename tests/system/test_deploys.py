"""Rolling deploys of real processes: 3 pods with 2 workers each, the pods 80 ms apart. DEPLOYS=50 runs more of them."""

import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from crdtcache.config.security import new_secret
from tests.compat.release import TOP
from tests.compat.service import Service
from tests.ports import free_port
from tests.system.runtime.support import Relay
from tests.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="needs the addresses 127.0.x.1")]

DEPLOYS = int(os.environ.get("DEPLOYS", "1"))


class Pod(ExitStack):
    """Two workers. Each advertises a relay, so links between pods have the delay. Siblings call directly."""

    def __init__(self, seeds, secret):
        super().__init__()
        own = [f"127.0.1.1:{free_port()}" for _ in range(2)]
        relays = [Relay(lambda address=address: address, 0.04) for address in own]
        self.seed = relays[0].address
        for relay in relays:
            self.callback(relay.close)

        def start(number):
            peers, advertise = [*seeds, own[0]], relays[number].address
            return Service(TOP, peers=peers, listen=own[number], advertise=advertise, secret=secret)

        with ThreadPoolExecutor(2) as pool:
            self.workers = list(pool.map(start, range(2)))
        for worker in self.workers:
            self.callback(worker.kill)

    def probe(self):
        return [worker("node.status()['ready']") for worker in self.workers]

    def stop(self):
        with self, ThreadPoolExecutor(2) as pool:
            list(pool.map(Service.stop, self.workers))


@pytest.mark.long
def test_rolling_deploys_lose_no_key():
    secret, pods, keys = new_secret(), [], 0
    with ExitStack() as stack:
        for number in range(3 + 3 * DEPLOYS):
            pod = stack.enter_context(Pod([each.seed for each in pods], secret))
            for worker in pod.workers:
                assert worker("node.wait_ready(60), len(node)") == (True, keys), f"pod {number}"
            pods.append(pod)
            if len(pods) > 3:
                pods.pop(0).stop()
            writer = pod.workers[number % 2]
            writer(f"node.set_many({{f'{number}:{{n}}': n for n in range(50)}}) and None")
            keys += 50
            eventually(lambda keys=keys: all(worker("len(node)") == keys for each in pods for worker in each.workers))


@pytest.mark.long
def test_a_pod_with_a_wrong_secret_never_passes_its_probe():
    """It is watched for 2 s, and in a longer run for more than the 30 s after which silent seeds are given up."""
    with Pod([], new_secret()) as old, Pod([old.seed], new_secret()) as new:
        eventually(lambda: all(old.probe()))
        end = time.monotonic() + min(45, 2 * DEPLOYS)
        while time.monotonic() < end:
            assert new.probe() == [False, False]
            time.sleep(0.1)
        assert all("refused by" in worker("str(node.status()['conditions'])") for worker in new.workers)
