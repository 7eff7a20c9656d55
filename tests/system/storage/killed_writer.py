"""Runs nodes in forked children, each of which is killed at a chosen call that changes its files.

Each line of input is `[folder, seed, first step, calls]`. The child does the steps of that seed with
`durability="safe"`, and prints how many are confirmed. Without a seed it only waits for the migration of its folder.
"""

import itertools
import json
import os
import random
import signal
import sys
import time
from pathlib import Path

from crdtcache import Node
from crdtcache.process.files import RandomAccessFile
from crdtcache.storage.change_log import change_log_file
from crdtcache.storage.saving import log_compaction
from crdtcache.storage.sqlite_file import SqliteFile
from crdtcache.storage.value_log import old_values, value_cleaner
from crdtcache.timeouts import TIMEOUTS
from tests.compat.golden import SETTINGS as GOLDEN

KEYS = range(40)
SETTINGS = {"listen": None, "control": False, "maxsize": 8, "max_disk_bytes": 3_000_000}


def step_of(seed: int, number: int) -> tuple[int, bytes | None]:
    """A key, and its new value or None for a delete."""
    rng = random.Random(f"{seed} {number}")
    size = rng.choice([None, 10, 300, 5_000, 40_000])
    return rng.choice(KEYS), size and rng.randbytes(size)


def is_query(arguments: tuple) -> bool:
    return any(isinstance(each, str) and each.startswith("SELECT") for each in arguments)


def die_at(calls: int) -> None:
    """Kill this process at that call. It prints how much of each segment is synced, which a power failure keeps."""
    count = itertools.count()
    sync = RandomAccessFile.sync

    def fatal(real):
        def call(*given, **named):
            if not is_query(given) and next(count) == calls:
                os.kill(os.getpid(), signal.SIGKILL)
            return real(*given, **named)

        return call

    def report_sync(file):
        sync(file)
        say("synced", os.fstat(file._descriptor).st_ino, file.size())

    def report_unlink(path, unlink=Path.unlink, **named):
        inode = path.stat().st_ino if path.exists() else 0
        unlink(path, **named)
        say("synced", inode, 0)

    RandomAccessFile.write = fatal(RandomAccessFile.write)
    RandomAccessFile.sync = fatal(report_sync)
    SqliteFile._run = fatal(SqliteFile._run)
    Path.unlink = fatal(report_unlink)


def say(*words: object) -> None:
    os.write(1, f"{json.dumps(words)}\n".encode())


def write(folder: str, seed: int, first: int) -> None:
    node = Node(path=folder, durability="safe", **SETTINGS).start()
    for number in itertools.count(first):
        key, value = step_of(seed, number)
        if value is None:
            node.delete(key)
        else:
            node[key] = value
        say("confirmed", number + 1)
        node.fetch(7 * number % len(KEYS))


def migrate(folder: str) -> None:
    with Node(path=folder, listen="127.0.0.1:0", control=False, **GOLDEN):
        while (Path(folder) / "evicted.db").exists():
            time.sleep(0.01)
    say("confirmed", 1)


def main() -> None:
    TIMEOUTS.log_save_s = 0.01
    TIMEOUTS.erase_s = 2
    change_log_file._SLACK_BYTES = change_log_file._TRIM_BYTES = 1_000
    value_cleaner._SLACK_BYTES = 0
    old_values._PORTION_ROWS = 150
    for folder, seed, first, calls in map(json.loads, sys.stdin):
        log_compaction._PIECE_ENTRIES = 200 if seed is None else 10
        if child := os.fork():
            say("ended", os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
            continue
        signal.alarm(120)
        die_at(calls)
        if seed is None:
            migrate(folder)
        else:
            write(folder, seed, first)
        os._exit(0)


if __name__ == "__main__":
    main()
