"""How long small writes take while large values fill the network: `python -m tests.system.chaos.bulk`, as root.

Two processes are joined by 100 Mbit/s. One writes a small value every 10 ms. In the second of three phases, it also
writes 8 MB values back to back.
"""

import os
import subprocess
import sys
import time

from crdtcache import Node
from crdtcache.process.wait import wait_until
from tests.system.chaos.network import Network, enter

PHASES = {"alone": 5, "with 8 MB values": 10, "alone again": 5}  # seconds
VALUE = 8_000_000
EVERY_S = 0.68  # the network needs 0.64 s for one


def read(node: Node) -> None:
    """Print the delays of each phase."""
    delays: dict[str, list[float]] = {phase: [] for phase in PHASES}

    @node.on("set", prefix="small")
    def note(event) -> None:
        written, phase = event.value
        delays[phase].append(1_000 * (time.monotonic() - written))

    wait_until(lambda: "end" in node, 60)
    for phase, taken in delays.items():
        taken.sort()
        p50, p99 = taken[len(taken) // 2], taken[len(taken) * 99 // 100]
        print(f"{phase:17} {len(taken):5} writes, p50 {p50:6.1f} ms, p99 {p99:6.1f} ms")
    print(sum(str(key).startswith("large") for key in node), "large values have arrived")


def write(node: Node) -> None:
    """Write in three phases."""
    wait_until(lambda: any(peer.connected for peer in node.peers), 10)
    value, count = os.urandom(VALUE), 0
    for phase, lasting_s in PHASES.items():
        began = time.monotonic()
        while time.monotonic() < began + lasting_s:
            if phase == "with 8 MB values" and time.monotonic() > began + count * EVERY_S:
                count += 1
                node[f"large {count}"] = value
            node["small"] = time.monotonic(), phase
            time.sleep(0.01)
        time.sleep(1)
    node["end"] = True
    time.sleep(1)


def main() -> None:
    """Make the network, and run both processes in it."""
    with Network("reader", "writer") as network:
        places = list(zip(network.namespaces.values(), network.addresses.values(), strict=True))
        for namespace, _ in places:
            rate = ("tbf", "rate", "100mbit", "burst", "32kbit", "latency", "200ms")
            subprocess.run(["tc", "-n", namespace, "qdisc", "add", "dev", "net", "root", *rate], check=True)
        both = [
            subprocess.Popen([sys.executable, "-m", "tests.system.chaos.bulk", role, *place, other])
            for role, place, (_, other) in zip(("read", "write"), places, reversed(places), strict=True)
        ]
        for process in both:
            process.wait(90)


if __name__ == "__main__":
    if len(sys.argv) == 1:
        main()
    else:
        role, namespace, address, other = sys.argv[1:]
        enter(namespace)
        with Node([f"{other}:2738"], listen=f"{address}:2738", insecure=True, control=False) as node:
            {"read": read, "write": write}[role](node)
