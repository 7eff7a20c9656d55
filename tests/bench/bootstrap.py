"""How long a new peer takes until it has all entries, and what that does to the writes of the old one; beside Redis."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from tests.bench.measure import OURS, Figure, Results, started, take_turns
from tests.bench.reader import reader
from tests.bench.replication import meanwhile
from tests.bench.stores import STORES, TEXT, Writer


@contextmanager
def donor(name: str, keys: list[str], tls: bool) -> Iterator[Writer]:
    """A store that has all entries."""
    with STORES[name].writer(tls) as writer:
        writer.write_texts(keys)
        yield writer


def join(name: str, writer: Writer, keys: list[str], tls: bool) -> Results:
    """ms from the first step of a new peer until it shows a sample of all keys, while its donor goes on writing."""
    took = []

    def write() -> None:
        began = time.perf_counter()
        writer.put(keys[0], TEXT)
        took.append(time.perf_counter() - began)

    with meanwhile(write), reader(name, writer.address, tls=tls) as peer:
        for key in keys[:: len(keys) // 10]:
            peer.ask(key, TEXT)
            last = peer.seen()
    label = f"fill{', TLS' if tls else ''}"
    slow = sorted(took)[len(took) * 99 // 100]
    return {label: (last - peer.began) * 1_000, f"{label}: p99 of set meanwhile": slow * 1_000}


def headline(quick: bool, *, tls: bool = False) -> list[Figure]:
    """Both rows. The first fill is counted, too: each one is made by a new process."""
    rounds, count = (1, 50_000) if quick else (3, 1_000_000)
    keys = [f"user-{number:08d}" for number in range(count)]
    with started({name: partial(donor, name, keys, tls) for name in (OURS, "redis")}) as (writers, errors):
        turns = {name: partial(join, name, writer, keys, tls) for name, writer in writers.items()}
        return take_turns(turns, rounds, "ms", errors, warm_up=False)


def measure(quick: bool) -> list[Figure]:
    """Without TLS and with it."""
    return headline(quick) + headline(quick, tls=True)
