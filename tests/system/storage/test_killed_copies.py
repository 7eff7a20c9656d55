"""The giver or the joiner is killed at a random moment of a folder copy (S3), while the giver writes and deletes.

`COPY_KILLS=30` tries that many moments for each of the two.
"""

import os
import random
import threading
import time
from contextlib import ExitStack, suppress

import pytest

from tests.ports import free_port
from tests.system.followers.support import Worker
from tests.waiting import eventually

pytestmark = pytest.mark.slow

KEYS, CHANGED = 1_000, 100
SETTINGS = {"one_copy_per_host": False, "maxsize": 700, "control": False}
# Each value is its version, repeated. Version 0 stands for no value.
VERSIONS = f"[int((cache.fetch(key) or b'0')[:5]) for key in range({KEYS})]"
CONFIRMED = "not cache.wait_replicated(to='all', timeout=0.01).missing"  # a joiner is no member during its copy


class Changes(threading.Thread):
    """Sets and deletes keys at `giver`, and records which versions each key may have."""

    def __init__(self, giver, seed):
        super().__init__()
        self.giver, self.rng, self.is_over = giver, random.Random(seed), False
        self.saved = [{1} for _ in range(KEYS)]  # on the giver's disk
        self.confirmed = [{1} for _ in range(KEYS)]  # at each member

    def run(self):
        number = 1
        with suppress(ValueError, OSError):  # the giver was killed
            while not self.is_over:
                number += 1
                key, version = self.rng.randrange(CHANGED) * KEYS // CHANGED, self.rng.choice([0, number])
                self.saved[key].add(version)
                self.confirmed[key].add(version)
                change = f"cache.set({key}, b'%05d' % {version} * 2_000)" if version else f"cache.delete({key})"
                is_confirmed = self.giver(f"[{change}, {CONFIRMED}][1]")
                self.saved[key] = {version}
                if is_confirmed is True:
                    self.confirmed[key] = {version}

    def stop(self):
        self.is_over = True
        self.join()


def wrong(node, allowed, *, may_miss=False):
    return [key for key, found in enumerate(node(VERSIONS)) if found not in allowed[key] and (found or not may_miss)]


@pytest.mark.sampled
@pytest.mark.parametrize("victim", ["giver", "joiner"])
@pytest.mark.parametrize("seed", range(int(os.environ.get("COPY_KILLS", "1"))))
def test_no_value_is_wrong_and_nothing_deleted_returns(tmp_path, victim, seed):
    addresses = {name: f"127.0.0.1:{free_port()}" for name in ("giver", "joiner")}

    def start(name, **more):
        settings = {"listen": addresses[name], "path": str(tmp_path / name), **SETTINGS, **more}
        return stack.enter_context(Worker(tmp_path, *addresses.values(), **settings))

    with ExitStack() as stack:
        giver = start("giver", durability="safe")
        giver(f"cache.wait_ready(60) and cache.set_many(dict.fromkeys(range({KEYS}), b'00001' * 2_000)) and None")
        changes = Changes(giver, seed)
        changes.start()
        stack.callback(changes.stop)
        joiner = start("joiner")
        # Odd seeds count from the first byte of the copy, and even ones from the moment at which it is in place.
        files = ["cache.db", ".copy-*/cache.db"][: 1 + seed % 2]
        eventually(lambda: any(any((tmp_path / "joiner").glob(each)) for each in files))
        time.sleep(0.0 if seed == 0 else 0.5 * random.Random(seed).random() ** 2)
        (giver if victim == "giver" else joiner).process.kill()
        if victim == "joiner":
            joiner.process.wait()
            joiner = start("joiner")
        assert joiner("cache.wait_ready(90)")
        changes.stop()
        if victim == "giver":
            assert wrong(joiner, changes.confirmed, may_miss=True) == []
            giver = start("giver")
            assert giver("cache.wait_ready(90)")
        eventually(lambda: joiner("cache.repair().ok") and not wrong(joiner, changes.saved))
        assert wrong(giver, changes.saved) == []
        assert not list(tmp_path.glob("*/.copy-*"))
