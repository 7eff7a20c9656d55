"""The bytes of a repair beside those that Redis sends to a replica after a cut. One run is enough: bytes do not vary.

Both sides can still know what they missed, or not any more: crdtcache then compares digests, and Redis sends all.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Iterator

from tests.bench.measure import OURS, Figure, Results, take_turns
from tests.bench.servers import redis_server
from tests.protocol.repairs import VALUE_BYTES, equal_pair, repair


def redis_repair(keys: int, differing: int, *, by_log: bool) -> int:
    """Bytes that the primary sends until its replica has the writes of a cut."""
    value = random.Random(1).randbytes
    with redis_server("--repl-backlog-size", "100mb" if by_log else "16kb") as primary, redis_server() as replica:

        def write(count: int, *before: str) -> None:
            pipeline = primary.pipeline()
            if before:
                pipeline.execute_command(*before)
            for number in range(count):
                pipeline.set(f"key:{number:06d}", value(VALUE_BYTES // 2).hex())
            if not by_log:
                for _ in range(20):  # push all others out of the log
                    pipeline.set("large", "x" * 20_000)
            pipeline.set("last", str(before))
            pipeline.execute()
            while replica.get("last") != str(before):
                time.sleep(0.01)

        replica.replicaof("127.0.0.1", primary.connection_pool.connection_kwargs["port"])
        write(keys)
        sent = primary.info("stats")["total_net_repl_output_bytes"]
        write(differing, "CLIENT", "KILL", "TYPE", "replica")  # in one transaction, so no write is sent before
        return primary.info("stats")["total_net_repl_output_bytes"] - sent


def measure(quick: bool) -> Iterator[Figure]:
    """A row for each number of entries that differ, and way to find them."""
    keys = 10_000 if quick else 100_000

    def compared(differing: int, *, by_log: bool) -> list[Figure]:
        measured = f"{differing:,} of {keys:,} differ{'' if by_log else ', logs are gone'}"
        turns: dict[str, Callable[[], Results]] = {
            OURS: lambda: {measured: repair(equal_pair(keys), differing, by_digest=not by_log).bytes},
            "redis": lambda: {measured: redis_repair(keys, differing, by_log=by_log)},
        }
        return take_turns(turns, 1, "B")

    yield from compared(keys // 100, by_log=True)
    for differing in (keys // 100, 10, 1):
        yield from compared(differing, by_log=False)
