"""Which worker reads or changes which row, and when. Region r has the workers 2r and 2r + 1."""

import gzip
import random
import struct
from collections.abc import Iterator
from itertools import accumulate, islice, product
from pathlib import Path
from typing import NamedTuple

RATE = 60  # requests a second
USERS, HOT, RACES = 300, 18, 90
_PAST = 20_000  # the requests before the measurement, whose rows are in the cache
KEY_RATE = 150  # the rows a second that pages read or change
_LENGTH = 180 * KEY_RATE
# Rows are numbered from 1: the hot ones, those of the two kinds of races, and those of the trace.
_FIRST_RACE, _FIRST_OF_TRACE = 1 + HOT, 1 + HOT + 2 * RACES
ROWS = _FIRST_OF_TRACE + _LENGTH


class Request(NamedTuple):
    """`kind` is "read", "write" or "log-in". `at` is in seconds from the start of its phase."""

    at: float
    worker: int
    kind: str
    row: int | tuple[int, ...]  # a page reads several
    user: int


class Plan(NamedTuple):
    """The requests of each phase."""

    past: list[Request]
    warm: list[Request]
    steady: list[Request]
    new: list[Request]
    hot: list[Request]
    loads: list[Request]
    changes: list[Request]


def zipf_trace() -> list[int]:
    """Keys with the popularity of a shop's products: after the first 20,000, about one in twelve is new."""
    keys = range(1, 6_001)
    return random.Random(1).choices(keys, cum_weights=[*accumulate(1 / key for key in keys)], k=_LENGTH)


def read_trace(path: Path) -> list[int]:
    """The keys of a file: 32-bit big-endian numbers if its name has `.bin`, and else one key a line. It may be gzipped.

    Raises ValueError if it cannot be read, or is too short.
    """
    try:
        data = gzip.decompress(path.read_bytes()) if path.suffix == ".gz" else path.read_bytes()
        is_binary = ".bin" in path.suffixes
        keys = [*struct.iter_unpack(">I", data)] if is_binary else [*filter(None, map(bytes.strip, data.splitlines()))]
    except (OSError, EOFError, struct.error) as error:
        raise ValueError(f"{path} is no trace: {error}") from None
    if len(keys) < _LENGTH:
        raise ValueError(f"{path} has {len(keys):,} requests, and the benchmark needs {_LENGTH:,}")
    numbers = {}
    return [numbers.setdefault(key, len(numbers)) for key in keys[:_LENGTH]]


def plan_of(trace: list[int], seconds: float) -> Plan:
    """The phases for a trace. `seconds` is the length of the steady one, at most 40."""
    rng, keys = random.Random(1), iter(trace)
    past, warm, steady, new = ([*_traffic(keys, rng, span)] for span in (_PAST / RATE, 6, seconds, 10))
    loads, changes = _races(rng, "read", _FIRST_RACE), _races(rng, "write", _FIRST_RACE + RACES)
    return Plan(past, warm, steady, [each for each in new if each.worker >= 4], [*_hot(rng)], [*loads], [*changes])


def pages_of(keys: Iterator[int], rng: random.Random, seconds: int) -> Iterator[Request]:
    """Pages of 10 to 50 rows, for the first worker of each region. 3 % of the keys are changes instead."""
    reads: list[list[tuple[float, int]]] = [[], [], []]
    for number, key in enumerate(islice(keys, KEY_RATE * seconds)):
        row = _FIRST_OF_TRACE + key
        region = _region_of(row, rng)
        if rng.random() < 0.03:
            yield Request(number / KEY_RATE, 2 * region, "write", row, 0)
        else:
            reads[region].append((number / KEY_RATE, row))
    for region, rest in enumerate(map(iter, reads)):
        while page := list(islice(rest, rng.randint(10, 50))):
            times, rows = zip(*page, strict=True)
            yield Request(times[-1], 2 * region, "read", tuple(dict.fromkeys(rows)), 0)


def _region_of(row: int, rng: random.Random) -> int:
    """A row has a home region, which sends 73 % of its requests."""
    return row % 3 if rng.random() < 0.6 else rng.randrange(3)


def _traffic(keys: Iterator[int], rng: random.Random, seconds: float) -> Iterator[Request]:
    """A user stays in one region."""
    for at in sorted(rng.uniform(0, seconds) for _ in range(round(RATE * seconds))):
        row, kind = _FIRST_OF_TRACE + next(keys), rng.choices(("read", "write", "log-in"), (96, 3, 1))[0]
        region = _region_of(row, rng)
        yield Request(at, 2 * region + rng.randrange(2), kind, row, 3 * rng.randrange(USERS // 3) + region)


def _hot(rng: random.Random) -> Iterator[Request]:
    """One row after the other is changed, and read 60 times in the next half second."""
    for row in range(1, HOT + 1):
        yield Request(row / 2, 2 * (row % 3), "write", row, row % 3)
        for worker, _ in product(range(6), range(10)):
            yield Request((row + rng.random()) / 2, worker, "read", row, worker // 2)


def _races(rng: random.Random, kind: str, first_row: int) -> Iterator[Request]:
    """A row that is not cached is changed within 0.15 s of a request of this `kind`, for each pair of regions."""
    for number in range(RACES):
        for worker, what in (2 * (number % 3), kind), (2 * (number // 3 % 3) + 1, "write"):
            yield Request(number / 30 + rng.uniform(0, 0.15), worker, what, first_row + number, worker // 2)
