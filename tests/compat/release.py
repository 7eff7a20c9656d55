"""Starts the programs of this folder with the package of a release, or with that of this checkout."""

import os
import subprocess
import sys
from pathlib import Path

TOP = Path(__file__).resolve().parents[2]
DATA = Path(__file__).with_name("data")


def start(tree: Path, program: str, *arguments: object) -> subprocess.Popen[str]:
    """`program` in a process that imports `crdtcache` from the folder `tree`."""
    environment = {name: text for name, text in os.environ.items() if not name.startswith("CRDTCACHE_")}
    return subprocess.Popen(
        [sys.executable, "-P", "-m", f"tests.compat.{program}", *map(str, arguments)],
        env={**environment, "PYTHONPATH": os.pathsep.join([str(tree), str(TOP)])},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        encoding="utf-8",
    )


def output(tree: Path, program: str, *arguments: object) -> str:
    """What `program` prints."""
    with start(tree, program, *arguments) as process:
        try:
            printed, _ = process.communicate(timeout=120)
        finally:
            process.kill()
    assert process.returncode == 0, f"{program} failed with the package in {tree}"
    return printed
