"""Measures which lines of the package a search executes."""

import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path

import coverage

from tests.swarm.patching import ROOT

_PACKAGE = ROOT / "crdtcache"
_SETTINGS = f"""
[run]
source = {_PACKAGE}
concurrency = thread, multiprocessing
sigterm = true
"""


def measure(arguments: list[str]) -> int:
    """Run the swarm with `arguments`, and print its reach by folder. The lines stay in `.coverage`."""
    with tempfile.TemporaryDirectory() as folder:
        settings = Path(folder, "settings")
        settings.write_text(f"{_SETTINGS}data_file = {folder}/.coverage\n")
        command = [sys.executable, "-m", "coverage", "run", f"--rcfile={settings}", "-m", "tests.swarm", *arguments]
        done = subprocess.run(command, cwd=ROOT, check=False)
        measured = coverage.Coverage(data_file=ROOT / ".coverage", config_file=False)
        measured.combine([folder])
        measured.save()
    _print_by_folder(measured)
    return done.returncode


def _print_by_folder(measured: coverage.Coverage) -> None:
    lines = Counter()
    executed = Counter()
    for path in _PACKAGE.rglob("*.py"):
        _, statements, missing, _ = measured.analysis(str(path))
        folder = str(path.parent.relative_to(ROOT))
        lines[folder] += len(statements)
        executed[folder] += len(statements) - len(missing)
    print("  lines executed")
    for folder, count in sorted((+lines).items()):
        print(f"{count:7} {executed[folder] / count:8.0%}  {folder}")
    print(f"{lines.total():7} {executed.total() / lines.total():8.0%}  in all")
