"""What small TCP segments cost a bootstrap: `python -m tests.bench.segments`, as root.

It runs in a network namespace without segmentation offload, so that each packet is counted and paid for.
"""

from __future__ import annotations

import json
import os
import secrets
import subprocess
import sys
import time

from crdtcache import Node
from crdtcache.network import segments

ADDRESS = "192.0.2.1"
ENTRIES = 50_000


def ip(arguments: str) -> bytes:
    return subprocess.run(["ip", *arguments.split()], check=True, stdout=subprocess.PIPE).stdout


def sent_bytes() -> int:
    return json.loads(ip("-json -stats link show lo"))[0]["stats64"]["tx"]["bytes"]


def bootstrap(secret: str) -> tuple[float, float]:
    """The seconds of CPU on both sides, and the megabytes on the wire."""
    before = sent_bytes()
    began = time.process_time()
    with Node([ADDRESS], listen=None, secret=secret) as joiner:
        assert joiner.wait_ready(120)
        assert len(joiner) == ENTRIES
        return time.process_time() - began, (sent_bytes() - before) / 1e6


def measure() -> None:
    ip("link set lo up gso_max_segs 1")
    ip(f"address add {ADDRESS} dev lo")
    secret = secrets.token_urlsafe(32)
    with Node(listen=ADDRESS, secret=secret) as donor:
        donor.set_many({number: os.urandom(1_000) for number in range(ENTRIES)})
        for mtu, limit in (1_500, segments._SEGMENT_BYTES), (1_500, 0), (9_000, 0):
            ip(f"link set lo mtu {mtu}")
            segments._SEGMENT_BYTES = limit
            cpu_s, megabytes = min(bootstrap(secret) for _ in range(3))
            print(f"MTU {mtu}, segments of {limit or 'any size'}: {megabytes:.1f} MB, {cpu_s:.2f} s of CPU")


if __name__ == "__main__":
    inside = "from tests.bench.segments import measure; measure()"
    sys.exit(subprocess.run(["unshare", "--net", sys.executable, "-c", inside], check=False).returncode)
