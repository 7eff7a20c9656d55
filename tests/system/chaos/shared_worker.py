"""A process that shares the copy of its host, for `shared_hosts`. It evaluates each line of its input."""

import json
import random
import sys
import threading
import time

from crdtcache import NoAnswer, Node
from tests.system.chaos.network import enter

HOT = [f"flag:{number}" for number in range(20)]


class Load:
    """Writes new keys without end, so that the cache stays full, reads the hot keys, and counts."""

    def __init__(self, cache: Node[str, object]) -> None:
        self.counted = 0
        self._cache = cache
        self._halt = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def start(self) -> None:
        self._thread.start()

    def halt(self) -> int:
        self._halt.set()
        self._thread.join()
        return self.counted

    def _run(self) -> None:
        while not self._halt.wait(0.2):
            self._cache.set_many({f"page:{random.getrandbits(64)}": "x" * 200 for _ in range(5)})
            self._cache.get_many(HOT)
            self._cache.incr("hits")
            self.counted += 1


def wins(cache: Node, key: str, timeout: float) -> bool:
    """Whether a confirmed `add` is granted. One that no replica decides within `timeout` is not."""
    try:
        return cache.add(key, "mine", 600, confirm="region", timeout=timeout)
    except NoAnswer:
        return False


def main() -> None:
    settings = json.loads(sys.argv[1])
    if namespace := settings.pop("namespace", ""):
        enter(namespace)
    with Node(**settings) as cache:
        names = {"cache": cache, "load": Load(cache), "time": time, "HOT": HOT, "wins": wins}
        for line in sys.stdin:
            print(json.dumps(eval(line, names)), flush=True)


if __name__ == "__main__":
    main()
