"""The CPU and peak memory of `crdtcache backup` and `restore`: `python -m tests.bench.backups [ENTRIES]`.

It fails if a command takes more than 60 MB, or if a node does not load all entries afterwards.
"""

from __future__ import annotations

import hashlib
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from crdtcache import Node

MOST_MB = 60
# The command reads its own peak, because `ru_maxrss` would include the memory of this process at the fork.
MEASURED = """
import re, sys, time
from crdtcache.cli.commands import main
status = main(sys.argv[1:])
print(time.process_time(), re.search(r"VmHWM:\\s*(\\d+)", open("/proc/self/status").read())[1])
sys.exit(status)
"""


def key_of(number: int) -> str:
    return f"session:{hashlib.blake2s(str(number).encode(), digest_size=16).hexdigest()}"


def peak_mb(command: str, backup: Path, folder: Path) -> float:
    words = [sys.executable, "-c", MEASURED, command, backup, "--path", folder]
    lines = subprocess.run(words, stdout=subprocess.PIPE, text=True, check=True).stdout.splitlines()
    cpu_s, kibibytes = map(float, lines[-1].split())
    megabytes = kibibytes * 1_024 / 1e6
    print(f"{command}: {cpu_s:.1f} s of CPU, {megabytes:.0f} MB; {lines[0]}", flush=True)
    return megabytes


def main(count: int = 1_000_000) -> bool:
    settings = {"listen": None, "maxsize": count, "max_bytes": "2GB"}
    with tempfile.TemporaryDirectory() as name:
        top = Path(name)
        with Node(path=top / "live", **settings) as node:
            for number in range(count):
                node[key_of(number)] = f"{number:0100}"
            peaks = [peak_mb("backup", top / "backup", top / "live")]
        peaks.append(peak_mb("restore", top / "backup", top / "new"))
        began_s = time.process_time()
        with Node(path=top / "new", **settings) as node:
            cpu_s = time.process_time() - began_s
            loaded = sum(node.get(key_of(number)) == f"{number:0100}" for number in range(count))
    print(f"start: {cpu_s:.1f} s of CPU, {loaded:,} of {count:,} entries")
    return max(peaks) <= MOST_MB and loaded == count


if __name__ == "__main__":
    sys.exit(not main(*map(int, sys.argv[1:])))
