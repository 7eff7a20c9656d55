"""Tries the swarm on faults that are given as patches of the package. Each is applied to a copy of its own."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).parents[2]


def swarm(*arguments: str, root: Path = ROOT) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "tests.swarm", *arguments]
    return subprocess.run(command, cwd=root, capture_output=True, text=True, check=False)


def try_all(patches: list[Path], seeds: range, jobs: int) -> int:
    """Print what becomes of each patch. The result is 1 if one of them was not found."""
    with tempfile.TemporaryDirectory() as folder:
        copies = [_patched(Path(folder, str(number)), patch) for number, patch in enumerate(patches)]
        found = 0
        for patch, copy in zip(patches, copies, strict=True):
            finding = _search(copy, seeds, jobs)
            found += finding is not None
            print(f"{patch.name}: {finding or 'not found'}", flush=True)
    print(f"found {found} of {len(patches)}, each within {len(seeds)} seeds from {seeds.start}")
    return int(found < len(patches))


def _patched(copy: Path, patch: Path) -> Path:
    for part in ("crdtcache", "tests/swarm"):
        shutil.copytree(ROOT / part, copy / part)
    (copy / "tests/__init__.py").touch()
    done = subprocess.run(["git", "apply", patch.resolve()], cwd=copy, capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(f"{patch} does not apply: {done.stderr}")
    return copy


def _search(copy: Path, seeds: range, jobs: int) -> str | None:
    """The first seed that fails in `copy` and passes without the patch, with the rule that it breaks."""
    while seeds:
        done = swarm(f"--seed={seeds.start}", f"--seeds={len(seeds)}", f"--jobs={jobs}", "--stop", root=copy)
        if not done.returncode:
            break
        failure = re.search(r"--seed (\d+) breaks: .*", done.stdout)
        if failure is None:
            sys.exit(f"the swarm does not start with this patch:\n{done.stderr}")
        if not swarm(f"--seed={failure[1]}", "--seeds=1").returncode:
            return failure[0]
        seeds = range(int(failure[1]) + 1, seeds.stop)
    return None
