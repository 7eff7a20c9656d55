"""What a flood without the secret costs a node: `python -m tests.system.chaos.flood --seconds 60`.

One process floods with 50 connections. It hits the port of a node and a plain sink in turn, 5 seconds each. A second
process has the node, and times its local calls. A third one is its peer, and writes all the time. The connections send
random bytes, wrong tags, nothing, or the right tag with random bytes instead of TLS, as somebody could who listened on
the path.

The exit status is 1 if p99 of `get` or `set` is above 1.5 times that of the sink, if replication stops for a second, or
if a connection takes more than 64 KiB.
"""

import argparse
import json
import os
import random
import socket
import subprocess
import sys
import threading
import time
from array import array
from itertools import accumulate
from statistics import median
from typing import Any

from crdtcache import Node, Tuning
from crdtcache.network.security.certificates import from_secrets

SECRET = "a7f1c0de5e3b9a4d8c2f6071b3e5d9f2"
CONNECTIONS = 50
TURN_S = 5.0
_BUCKETS = [0] * 10_000  # of 0.1 us each: the memory for the times does not grow
MOST_TIMES, MOST_LATE_S, MOST_BYTES = 1.5, 1.0, 65_536


def openings() -> list[bytes]:
    """How the connections begin."""
    tag = from_secrets((SECRET.encode(),), "default").tags[0]
    return [b"", b"crdtcaches" + bytes(16), b"crdtcache", b"crdtcaches" + tag + b"\x16\x03\x01"]


def attack(number: int, goal: list[int]) -> None:
    """Connect, send until it fails, and begin again. A port of 0 is a pause."""
    opening, rng = openings()[number % 4], random.Random(number)
    while True:
        if not goal[0]:
            time.sleep(0.01)
            continue
        port = goal[0]
        try:
            with socket.create_connection(("127.0.0.1", port), timeout=1) as stream:
                stream.sendall(opening)
                while goal[0] == port:
                    if opening != b"crdtcache":
                        stream.sendall(rng.randbytes(1_000))
                    time.sleep(0.001)
        except OSError:
            goal[1] += 1


def flood() -> None:
    """Attack the port that each line of the input names."""
    goal = [0, 0]
    for number in range(CONNECTIONS):
        threading.Thread(target=attack, args=(number, goal), daemon=True).start()
    for line in sys.stdin:
        goal[0] = int(line)


def sink() -> None:
    """Read and forget."""
    server = socket.create_server(("127.0.0.1", 0), backlog=128)
    print(server.getsockname()[1], flush=True)

    def forget(stream: socket.socket) -> None:
        with stream:
            try:
                while stream.recv(65_536):
                    pass
            except OSError:
                pass

    while True:
        threading.Thread(target=forget, args=(server.accept()[0],), daemon=True).start()


def resident() -> int:
    """The memory of this process in bytes."""
    with open("/proc/self/statm") as file:  # noqa: PTH123
        return int(file.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")


def p99(counts: array[int]) -> float:
    """The 99th percentile in microseconds."""
    below = sum(counts) * 99 // 100
    return next(number for number, so_far in enumerate(accumulate(counts)) if so_far > below) / 10


def victim() -> None:
    """Time local calls for each line of the input."""
    node: Node[str, Any] = Node(listen="127.0.0.1:0", secret=SECRET).start()
    print(node.status()["address"].rpartition(":")[2], flush=True)
    for _ in range(2 * Tuning().log_records):
        node["key"] = "text"  # fills the log of writes, so that only connections take memory later
    clock = time.perf_counter_ns
    for line in sys.stdin:
        end = time.monotonic() + float(line)
        gets, sets, late = array("Q", _BUCKETS), array("Q", _BUCKETS), 0.0
        while time.monotonic() < end:
            for _ in range(200):
                began = clock()
                node.get("key")
                between = clock()
                node.set("key", "text")
                gets[min((between - began) // 100, 9_999)] += 1
                sets[min((clock() - between) // 100, 9_999)] += 1
            beat = node.get("beat")
            late = max(late, time.time() - beat) if beat else late
            time.sleep(0.002)
        print(json.dumps({"get": p99(gets), "set": p99(sets), "late": late, "bytes": resident()}), flush=True)


def peer(port: str) -> None:
    """Write the time, 50 times a second."""
    with Node(f"127.0.0.1:{port}", listen=None, secret=SECRET) as node:
        while True:
            node["beat"] = time.time()
            time.sleep(0.02)


def started(role: str, *rest: str) -> subprocess.Popen[str]:
    """This file in another process."""
    command = [sys.executable, "-m", "tests.system.chaos.flood", "--role", role, *rest]
    return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)


def said(process: subprocess.Popen[str], line: str = "") -> str:
    """The next line of a process, after telling it one."""
    assert process.stdin is not None
    assert process.stdout is not None
    if line:
        process.stdin.write(line + "\n")
        process.stdin.flush()
    return process.stdout.readline()


def measure(seconds: float) -> dict[str, list[dict[str, float]]]:
    """The results of the turns against each goal, and of one turn before the flood."""
    node, plain, attacker = started("victim"), started("sink"), started("flood")
    others = [node, plain, attacker]
    found: dict[str, list[dict[str, float]]] = {"node": [], "sink": []}
    try:
        ports = {"node": said(node).strip(), "sink": said(plain).strip()}
        others.append(started("peer", ports["node"]))
        assert attacker.stdin is not None
        found["before"] = [json.loads(said(node, "2"))]
        for _ in range(max(1, round(seconds / TURN_S))):
            for goal, port in ports.items():
                attacker.stdin.write(port + "\n")
                attacker.stdin.flush()
                said(node, "0.5")  # the connections of the last turn end
                found[goal].append(json.loads(said(node, str(min(TURN_S, seconds)))))
    finally:
        for process in others:
            process.kill()
            process.communicate()
    return found


def main() -> int:
    """Print the figures, and return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m tests.system.chaos.flood", description=__doc__.partition("\n")[0])
    parser.add_argument("--seconds", type=float, default=60.0, help="against the node, and as long against the sink")
    parser.add_argument("--role", nargs="+", help=argparse.SUPPRESS)
    chosen = parser.parse_args()
    if chosen.role:
        role, *rest = chosen.role
        {"flood": flood, "sink": sink, "victim": victim, "peer": peer}[role](*rest)
        return 0
    found = measure(chosen.seconds)
    times = {}
    for call in ("get", "set"):
        times[call] = median(a[call] / b[call] for a, b in zip(found["node"], found["sink"], strict=True))
        both = [median(turn[call] for turn in found[goal]) for goal in ("node", "sink")]
        print(f"p99 of {call}: {both[0]:.1f} us, against a sink {both[1]:.1f} us; median ratio {times[call]:.2f}")
    late = max(turn["late"] for turn in found["node"])
    grown = (max(turn["bytes"] for turn in found["node"]) - found["before"][0]["bytes"]) / CONNECTIONS
    print(f"the latest write of the peer was at most {late:.2f} s old; {grown / 1024:.0f} KiB for each connection")
    return int(max(times.values()) > MOST_TIMES or late > MOST_LATE_S or grown > MOST_BYTES)


if __name__ == "__main__":
    sys.exit(main())
