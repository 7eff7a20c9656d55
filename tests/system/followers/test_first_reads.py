"""A host that has just started has its values in shared memory before a worker reads them."""

from contextlib import ExitStack

import pytest

from crdtcache.native import extension
from tests.system.followers.support import Worker, eventually

pytestmark = [
    pytest.mark.skipif(not hasattr(extension, "SharedMemoryWriter"), reason="needs Linux and the extension"),
    pytest.mark.slow,
]


@pytest.mark.parametrize("start", ["restart", "join"])
def test_the_first_reads_after_a_start_ask_for_nothing(host, start):
    (elsewhere := host / "elsewhere").mkdir()
    folder = str(host / "disk")
    with ExitStack() as stack:
        former = stack.enter_context(Worker(elsewhere, path=folder))
        former("cache.set_many(dict.fromkeys(range(10_000), 'x' * 1_000)) and None")
        if start == "restart":
            former("cache.close()")
        replica = stack.enter_context(Worker(host, path=folder) if start == "restart" else Worker(host, former.address))
        assert replica("cache.wait_ready(60)")
        worker = stack.enter_context(Worker(host, replica.address))
        assert worker("cache.wait_ready(60)")
        # `shared` never asks, so this wait copies nothing.
        shown = "sum(cache._state.table.shared(n, int(1e3 * time.time()), False) is not None for n in range(10_000))"
        eventually(lambda: worker(shown) > 9_950)
        assert worker("sum(cache.get(n) == 'x' * 1_000 for n in range(10_000))") == 10_000
        assert worker("cache.status()['host']['asked']") < 100
