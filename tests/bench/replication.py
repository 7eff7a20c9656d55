"""Writes that reach one peer on loopback, with TLS and without. Each store has its writer here and a reader process."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from itertools import chain, groupby
from operator import attrgetter

from tests.bench.measure import OURS, Figure, Results, started, take_turns
from tests.bench.reader import Reader, reader
from tests.bench.stores import STORES, Writer

LOOKS = 200  # single writes that are timed
LOOKS_S = 2  # at most, for stores that are slow


@contextmanager
def meanwhile(work: Callable[[], object]) -> Iterator[None]:
    """Call `work` in another thread, 1,000 times per second if it is quick enough."""
    done = threading.Event()

    def repeat() -> None:
        while not done.wait(0.001):
            work()

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


def visible(writer: Writer, peer: Reader, key: str, value: str) -> float:
    """Write `value`, and return when the reader saw it. It looks already when the write is made."""
    peer.ask(key, value)
    writer.put(key, value)
    return peer.seen()


def many(writer: Writer, peer: Reader, write: Callable[[list[str]], object], count: int) -> float:
    """us for each of `count` new keys, until the reader has them all."""
    run = str(time.time_ns())
    keys = [f"{run}-{number}" for number in range(count)]
    began = time.perf_counter()
    write(keys)
    return (visible(writer, peer, "end", run) - began) / count * 1e6


def single(writer: Writer, peer: Reader, looks: int = LOOKS) -> list[float]:
    """us until each of some writes on an idle link is visible, in ascending order."""
    waits: list[float] = []
    end = time.perf_counter() + LOOKS_S
    while len(waits) < looks and time.perf_counter() < end:
        time.sleep(0.003)
        began = time.perf_counter()
        waits.append((visible(writer, peer, "now", str(began)) - began) * 1e6)
    return sorted(waits)


def one_round(writer: Writer, peer: Reader, count: int, label: str) -> Results:
    """All figures of one store, in us."""
    used = time.process_time()
    texts = many(writer, peer, writer.write_texts, count)
    cpu = (time.process_time() - used) / count * 1e6
    dicts = many(writer, peer, writer.write_dicts, count // 2)
    alone = single(writer, peer)

    def others() -> None:
        for number in range(5):
            writer.put(f"other-{number}", "beside")

    with meanwhile(others):
        beside = single(writer, peer)
    return {
        f"new text until visible{label}": texts,
        f"new dict with ttl until visible{label}": dicts,
        f"CPU of the writer for a new text{label}": cpu,
        f"set to visible, p50{label}": alone[len(alone) // 2],
        f"set to visible, p99{label}": alone[len(alone) * 99 // 100],
        f"the same p99, 5,000 sets/s beside{label}": beside[len(beside) * 99 // 100],
    }


@contextmanager
def pair(name: str, tls: bool) -> Iterator[tuple[Writer, Reader]]:
    """A writer and its reader."""
    with STORES[name].writer(tls) as writer, reader(name, writer.address, tls=tls) as peer:
        yield writer, peer


def compare(names: Iterable[str], quick: bool, *, tls: bool) -> list[Figure]:
    """All rows of these stores."""
    rounds, count = (2, 5_000) if quick else (5, 50_000)
    with started({name: partial(pair, name, tls) for name in names}) as (pairs, errors):
        turns = {name: partial(one_round, *both, count, ", TLS" if tls else "") for name, both in pairs.items()}
        return take_turns(turns, rounds, "us", errors)


def headline(quick: bool) -> list[Figure]:
    """Beside Redis, without TLS."""
    return compare((OURS, "redis"), quick, tls=False)


def measure(quick: bool) -> Iterator[Figure]:
    """All rows, each followed by the same with TLS."""
    found = [compare(STORES, quick, tls=tls) for tls in (False, True)]
    plain, encrypted = ([list(row) for _, row in groupby(figures, attrgetter("measured"))] for figures in found)
    for both in zip(plain, encrypted, strict=True):
        yield from chain(*both)
