"""One of two hosts that change and read a shop. Its arguments are "django" or "sqlalchemy", and perhaps "undeclared".

It answers each line of its input with one of JSON. Two threads call the cached functions between "read" and "rest".
"""

import importlib
import json
import random
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

shop = importlib.import_module(f"tests.system.transactions.shelves_{sys.argv[1]}")
pool, resting, readers = ThreadPoolExecutor(2), threading.Event(), []
held = []


class Undo(Exception):
    """Rolls a transaction or a savepoint back."""


def create():
    shop.create()


def join():
    return shop.node().wait_ready(60, min_peers=1)


def read():
    def call_all():
        while not resting.wait(0.001):
            for cached, _ in shop.CALLS:
                cached()

    resting.clear()
    readers[:] = [pool.submit(call_all) for _ in range(2)]


def write(seed):
    draw = random.Random(seed)
    writer = shop.Writer(draw)
    for _ in range(draw.randint(1, 3)):
        if draw.random() < 0.25:
            writer.change_alone()
            continue
        with suppress(Undo), writer.transaction():
            for _ in range(draw.randint(1, 3)):
                with suppress(Undo), writer.savepoint():
                    writer.change()
                    draw.choice(shop.CALLS)[0]()  # it sees rows that may be rolled back
                    undo_sometimes(draw)
                resting.wait(0.003)  # the readers still see the former rows
            undo_sometimes(draw)


def hold():
    held[:] = [shop.hold()]


def save(name, number):
    held[0](**{name: int(number)})


def undo_sometimes(draw):
    if draw.random() < 0.25:
        raise Undo


def rest():
    resting.set()
    for reader in readers:
        reader.result()
    return shop.node().wait_replicated(to="all", timeout=60).ok


def differences():
    pairs = [(cached(), plain()) for cached, plain in shop.CALLS]
    return [repr(pair) for pair in pairs if json.dumps(pair[0]) != json.dumps(pair[1])]


def hits():
    return shop.cached_of_shop.cache_info().hits


if "undeclared" not in sys.argv:
    shop.declare()
try:
    for line in sys.stdin:
        name, *arguments = line.split()
        print(json.dumps(globals()[name](*arguments)), flush=True)
finally:
    resting.set()
