"""One of four hosts stutters under traffic. The exit code is 1 if that slows the others, or gives a wrong answer."""

import argparse
import os
import random
import signal
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import cache
from statistics import median, quantiles
from typing import Any

from crdtcache import Node
from crdtcache.contrib.sessions import Sessions
from tests.bench.processes import TIMEOUT_S, Member, new_cluster

_HOSTS = 4
_STOPPED_S = 0.45
_AWAKE_S = 0.05
_MOST_RATIO = 3

_sessions_of = cache(Sessions)


def _timed(node: Node, method: str, argument: object) -> tuple[Any, float]:
    began = time.perf_counter()
    result = getattr(_sessions_of(node), method)(argument)
    return result, 1_000 * (time.perf_counter() - began)


def _meet_all(node: Node) -> None:
    """A wait covers only the members that its node knows."""
    assert node.wait_ready(TIMEOUT_S, min_peers=_HOSTS - 1)


class Host:
    """A process that serves one request at a time."""

    def __init__(self, member: Member) -> None:
        member(_meet_all)
        self.pid = member.pid
        self._member = member
        self._turn = threading.Lock()

    def serve(self, method: str, argument: object) -> tuple[Any, float]:
        """The result of a method of `Sessions`, and its ms."""
        with self._turn:
            return self._member(_timed, method, argument)


def _log_in(host: Host, rate: float, end: float) -> list[float]:
    times_ms = []
    while time.monotonic() < end:
        times_ms.append(host.serve("log_in", len(times_ms))[1])
        time.sleep(random.uniform(0, 2 / rate))
    return times_ms


def _roam(healthy: list[Host], slow: Host, end: float) -> Counter[str]:
    """Users who log in and out on healthy hosts, and make each next request on the slow one."""
    counts: Counter[str] = Counter()
    while time.monotonic() < end:
        token, _ = random.choice(healthy).serve("log_in", "roamer")
        counts["missed log-ins"] += slow.serve("get", token)[0] is None
        time.sleep(random.uniform(0, _AWAKE_S))
        random.choice(healthy).serve("log_out", token)
        counts["missed log-outs"] += slow.serve("get", token)[0] is not None
        time.sleep(random.uniform(0, _AWAKE_S))
        counts["users on the fourth host"] += 1
    return counts


def _stutter(host: Host, end: float) -> None:
    while time.monotonic() < end:
        try:
            os.kill(host.pid, signal.SIGSTOP)
            time.sleep(_STOPPED_S)
        finally:
            os.kill(host.pid, signal.SIGCONT)
        time.sleep(_AWAKE_S)


def _phase(hosts: list[Host], rate: float, seconds: float, *, stutters: bool) -> tuple[float, int]:
    """Print the figures of one phase. Returns the ms of the median log-in, and the number of wrong answers."""
    *healthy, slow = hosts
    end = time.monotonic() + seconds
    with ThreadPoolExecutor(len(hosts)) as pool:
        log_ins = [pool.submit(_log_in, host, rate, end) for host in healthy]
        roaming = pool.submit(_roam, healthy, slow, end)
        if stutters:
            _stutter(slow, end)
    times_ms = [ms for each in log_ins for ms in each.result()]
    counts = roaming.result()
    print("stuttering" if stutters else "calm")
    print(f"  {len(times_ms)} log-ins: median {median(times_ms):.1f} ms, p95 {quantiles(times_ms, n=20)[-1]:.1f} ms")
    print("  " + ", ".join(f"{count} {what}" for what, count in counts.items()))
    return median(times_ms), counts["missed log-ins"] + counts["missed log-outs"]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=60, help="how long the host stutters")
    parser.add_argument("--rate", type=float, default=20, help="the log-ins per second on each healthy host")
    given = parser.parse_args()
    settings = new_cluster()
    with ExitStack() as stack:
        members = [Member(stack, settings, first=not number) for number in range(_HOSTS)]
        hosts = [Host(member) for member in members]
        calm_ms, wrong_before = _phase(hosts, given.rate, given.seconds / 4, stutters=False)
        slow_ms, wrong = _phase(hosts, given.rate, given.seconds, stutters=True)
    print(f"the median log-in takes {slow_ms / calm_ms:.1f} times the calm one; at most {_MOST_RATIO} is right")
    return int(slow_ms > _MOST_RATIO * calm_ms or wrong_before + wrong > 0)


if __name__ == "__main__":
    sys.exit(main())
