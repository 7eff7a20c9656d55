"""The CPU time of Django's `cache.clear()` for 90,000 keys beside a namespace: `python -m tests.bench.clears`.

It is the time of the calling thread. The node frees the entries afterwards, as it does after any clear. The first clear
of a process also builds the index of prefixes.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

from crdtcache import Node
from crdtcache.contrib.clear_outside import clear_outside

KEYS: dict[str, Callable[[int], Any]] = {
    "Django's own": lambda number: f":1:page{number}",
    "a function with key=": lambda number: f"price:{number}",
    "30 tenants": lambda number: f"tenant{number % 30}::1:page{number}",
    "900 tenants": lambda number: f"tenant{number % 900}::1:page{number}",
    "no prefix": lambda number: f"page{number}",
}


def cpu_s(key_of: Callable[[int], Any], clear: Callable[[Node], None], *, is_first: bool = False) -> float:
    with Node(listen="127.0.0.1:0", control=False) as node:
        if not is_first:
            clear(node)
        node.set_many(dict.fromkeys(map(key_of, range(90_000)), "value"))
        assert len(node) == 90_000
        began_s = time.thread_time()
        clear(node)
        used_s = time.thread_time() - began_s
        assert key_of(7) not in node
        return used_s


def beside_sessions(node: Node) -> None:
    clear_outside(node, ["sessions"], ":1:key")


def main() -> None:
    for name, key_of in KEYS.items():
        first_s = cpu_s(key_of, beside_sessions, is_first=True)
        later_s = cpu_s(key_of, beside_sessions)
        ratio = later_s / cpu_s(key_of, Node.clear)
        print(f"{name:22}first {first_s:.3f} s, later {later_s:.3f} s: {ratio:.0f} times a clear of everything")


if __name__ == "__main__":
    main()
