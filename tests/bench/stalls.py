"""The longest turns of a node's lock at 1,000,000 values: `python -m tests.bench.stalls [--values N] [--bytes N]`.

A turn is measured in CPU time of the thread that holds the lock, so other work on the machine matters little. With the
defaults it takes about two minutes and 3 GB. It needs the extension.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from crdtcache import Node
from crdtcache.cache import state
from crdtcache.native import compiled
from crdtcache.node import parts_of
from tests.waiting import eventually

PATIENCE_S = 900
longest: dict[str, float] = {}  # the function that took the lock -> its longest turn in seconds


class TimedLock(compiled.Lock):
    def __new__(cls, settle: Callable[[], None]) -> TimedLock:
        inner, turns = threading.RLock(), []

        def acquire(*arguments: object, **keywords: object) -> bool:
            held = inner.acquire(*arguments, **keywords)
            if held:
                turns.append((sys._getframe(1).f_code.co_qualname, time.thread_time()))
            return held

        def release() -> None:
            name, began = turns.pop()
            longest[name] = max(longest.get(name, 0.0), time.thread_time() - began)
            inner.release()

        lock = super().__new__(cls, acquire, release, settle)
        lock._is_owned = inner._is_owned
        return lock


@contextmanager
def row(title: str) -> Iterator[None]:
    longest.clear()
    yield
    turns = sorted(longest.items(), key=lambda turn: -turn[1])[:3]
    others = ", ".join(f"`{name}` {1e3 * seconds:.0f}" for name, seconds in turns)
    print(f"| {title} | {1e3 * turns[0][1]:.0f} ms | {others} |", flush=True)


def swept(node: Node) -> None:
    while parts_of(node).state.replica.map.clears.pending:
        time.sleep(0.1)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--values", type=int, default=1_000_000)
    parser.add_argument("--bytes", type=int, default=1_000)
    chosen = parser.parse_args()
    state.new_lock = TimedLock
    limits = {"maxsize": chosen.values, "max_bytes": None, "listen": "127.0.0.1:0", "control": False}
    print("| during | longest turn | the longest three, in ms |\n|---|---|---|")
    with tempfile.TemporaryDirectory() as folder:
        old = Node(path=folder, max_disk_bytes=None, **limits).start()
        with row("writes and saves"):
            for number in range(chosen.values):
                old.set(f"key:{number}", f"{number:0{chosen.bytes}}", ttl=3_600)
        with row("a fill, on both sides"):
            new = Node([old.status()["address"]], **limits).start()
            assert new.wait_ready(PATIENCE_S)
        with row("the clear of a small namespace"):
            old.namespace("other").clear()
            assert old.wait_replicated(timeout=PATIENCE_S)
        with row("`close` with `path=`"):
            old.close(timeout=PATIENCE_S)
        del old
        eventually(lambda: not any(peer.connected for peer in new.peers))
        with row("the clear of a namespace that has all keys"):
            new.namespace("key").clear()
        with row("`clear`, and the sweep after it"):
            new.clear()
            swept(new)
        new.close()


if __name__ == "__main__":
    main()
