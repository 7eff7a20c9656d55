"""Tries the swarm on another package: that of another checkout, or a copy to which a patch has added a fault."""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path

ROOT = Path(__file__).parents[2]
_COMMAND = (sys.executable, "-m", "tests.swarm")


def swarm(*arguments: str, root: Path = ROOT, variables: Mapping[str, str] = {}) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, **variables}
    return subprocess.run(
        [*_COMMAND, *arguments], cwd=root, env=environment, capture_output=True, text=True, check=False
    )


def try_tree(tree: Path, arguments: list[str]) -> int:
    """Run this swarm on the package of the checkout `tree`, and return its exit code."""
    with tempfile.TemporaryDirectory() as folder:
        _put_together(Path(folder), tree)
        return subprocess.run([*_COMMAND, *arguments], cwd=folder, check=False).returncode


def _put_together(copy: Path, tree: Path) -> None:
    shutil.copytree(tree / "crdtcache", copy / "crdtcache")
    shutil.copytree(ROOT / "tests/swarm", copy / "tests/swarm")
    (copy / "tests/__init__.py").touch()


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
    _put_together(copy, ROOT)
    done = subprocess.run(["git", "apply", patch.resolve()], cwd=copy, capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(f"{patch} does not apply: {done.stderr}")
    return copy


def _search(copy: Path, seeds: range, jobs: int) -> str | None:
    """The first seed that fails in `copy` and passes without the patch, with the rule that it breaks."""
    while seeds:
        done = swarm(f"--seed={seeds.start}", f"--seeds={len(seeds)}", f"--jobs={jobs}", "--stop", root=copy)
        if re.search(r"^0 of \d+ seeds", done.stdout, re.MULTILINE):
            break
        failure = re.search(r"--seed (\d+) breaks: .*", done.stdout)
        if failure is None:
            sys.exit(f"the swarm does not start with this patch:\n{done.stderr}")
        if not swarm(f"--seed={failure[1]}", "--seeds=1").returncode:
            return failure[0]
        seeds = range(int(failure[1]) + 1, seeds.stop)
    return None
