"""A kill at any moment of a save, a compaction or a migration, and the damage of a power failure on top.

`KILL_SEEDS=100` makes it a long run.
"""

import json
import os
import random
import shutil
import signal
import subprocess
import sys

import pytest

from crdtcache import Node
from tests.compat import contents
from tests.compat.release import DATA, TOP
from tests.compat.test_disk import opened
from tests.system.storage.killed_writer import KEYS, SETTINGS, step_of

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not hasattr(os, "fork"), reason="the writers are forks")]
SEEDS = range(int(os.environ.get("KILL_SEEDS", "3")))


@pytest.fixture(scope="module")
def run_and_kill():
    """A function that runs a writer until its kill, and damages what it has not synced. It returns the steps done."""

    def run(folder, seed, first, calls, rng):
        synced = {path.stat().st_ino: path.stat().st_size for path in folder.glob("values/*")}
        confirmed = first
        print(json.dumps([str(folder), seed, first, calls]), file=parent.stdin, flush=True)
        while True:
            match json.loads(parent.stdout.readline()):
                case ["synced", inode, size]:
                    synced[inode] = size
                case ["confirmed", count]:
                    confirmed = count
                case ["ended", status]:
                    assert status in (0, -signal.SIGKILL)
                    break
        for path in sorted(folder.glob("values/*")):
            damage_end(path, synced.get(path.stat().st_ino, 0), rng)
        for path in sorted(folder.glob("cache.db*")):
            if path.stat().st_size:
                damage_end(path, path.stat().st_size, rng)
        return confirmed

    command = [sys.executable, "-m", "tests.system.storage.killed_writer"]
    with subprocess.Popen(command, cwd=TOP, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as parent:
        yield run


def damage_end(path, intact, rng):
    """Cut the file somewhere after its first `intact` bytes, and perhaps let zeroes or noise follow."""
    data = path.read_bytes()
    kept = rng.randint(intact, len(data))
    lost = len(data) - kept + rng.randrange(100)
    path.write_bytes(data[:kept] + rng.choice([b"", bytes(lost), rng.randbytes(lost)]))


def state_after(seed, steps):
    return dict.fromkeys(KEYS) | dict(step_of(seed, number) for number in range(steps))


def state_in(folder):
    with Node(path=folder, **SETTINGS) as node:
        state = {key: node.fetch(key, timeout=60) for key in KEYS}
    assert not (folder / "aside.db").exists()
    shutil.rmtree(folder)
    return state


@pytest.mark.sampled
@pytest.mark.parametrize("seed", SEEDS)
def test_a_killed_writer_loses_nothing_that_it_has_confirmed(run_and_kill, tmp_path, seed):
    rng = random.Random(seed)
    folder = tmp_path / "cache"
    steps = 0
    for _ in range(8):
        steps = run_and_kill(folder, seed, steps, rng.randrange(800), rng)
        state = state_in(shutil.copytree(folder, tmp_path / "copy"))
        assert state in (state_after(seed, steps), state_after(seed, steps + 1))

        # A disk that also loses synced values gives misses, but no earlier value and no deleted one.
        copy = shutil.copytree(folder, tmp_path / "copy")
        for path in sorted(copy.glob("values/*")):
            damage_end(path, 0, rng)
        assert all(value in (state[key], None) for key, value in state_in(copy).items())
    assert steps > 40


@pytest.mark.long
@pytest.mark.parametrize("seed", SEEDS)
def test_a_kill_during_a_migration_loses_nothing(run_and_kill, tmp_path, seed):
    rng = random.Random(seed)
    packed = DATA / f"{('killed', 'closed')[seed % 2]}-0.{7 - seed % 6}.0.zip"
    for calls in range(seed % 9, 1_000, 9):
        folder = tmp_path / str(calls)
        shutil.unpack_archive(packed, folder)
        has_finished = run_and_kill(folder, None, 0, calls, rng)
        with opened(folder) as node:
            assert contents.faults(node) == []
        if has_finished:
            break
    assert has_finished
    assert sorted(path.name for path in folder.iterdir()) == ["cache.db", "lock", "values"]
