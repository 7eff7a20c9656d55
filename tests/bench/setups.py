"""The three set-ups of a host with four workers: `python -m tests.bench.setups`. Linux only.

Memory is the PSS of all processes after each worker has read all values. CPU is that of all processes for writes that
come one at a time, less what the same pauses take without them.
"""

import re
import tempfile
from contextlib import ExitStack
from pathlib import Path

from tests.system.followers.support import Worker, eventually, replicas_in

WORKERS, VALUES, WRITES = 4, 50_000, 1_500


def megabytes(pids):
    found = (re.search(r"Pss: +(\d+)", Path(f"/proc/{pid}/smaps_rollup").read_text()) for pid in pids)
    return sum(int(each[1]) for each in found) / 1_000


def cpu_us(pids):
    threads = (thread for pid in pids for thread in Path(f"/proc/{pid}/task").iterdir())
    return sum(int((thread / "schedstat").read_text().split()[0]) for thread in threads) / 1_000


def measure(sharing):
    """The memory in MB, and the CPU of one write in microseconds."""
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        host, settings = Path(folder), {"one_copy_per_host": sharing, "listen": "127.0.0.1:0"}
        workers = [stack.enter_context(Worker(host, **settings))]
        seeds = [] if sharing else [workers[0].address]
        assert workers[0]("cache.wait_ready(60)")
        workers += [stack.enter_context(Worker(host, *seeds, **settings)) for _ in range(WORKERS - 1)]
        workers[0](f"any(cache.set(key, os.urandom(1_000)) is None for key in range({VALUES}))")
        for worker in workers:
            eventually(lambda worker=worker: worker("len(cache)") == VALUES)
            worker(f"[len(cache.get_many(range(at, at + 500))) for at in range(0, {VALUES}, 500)]")
        pids, used = [*(worker.process.pid for worker in workers), *replicas_in(host)], []
        for write in ("None", "cache.set(f'new {number}', 'x' * 100)"):
            before = cpu_us(pids)
            workers[-1](f"len([({write}, time.sleep(0.002)) for number in range({WRITES})])")
            used.append(cpu_us(pids) - before)
        return megabytes(pids), (used[1] - used[0]) / WRITES


if __name__ == "__main__":
    for value in (False, True, "process"):
        print("one_copy_per_host={!r:10} {:5.0f} MB {:5.0f} us of CPU for a write".format(value, *measure(value)))
