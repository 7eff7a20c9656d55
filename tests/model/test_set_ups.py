"""A short, seeded run in each set-up. Each run is a process of its own, because it shifts the clock."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from crdtcache import native
from tests.model.set_ups import SET_UPS
from tests.tables import needs_native

ROOT = Path(__file__).parents[2]


def compared(set_up: str, calls: int, table: str, package: Path = ROOT) -> subprocess.CompletedProcess:
    """`package`: the folder from which crdtcache is imported."""
    variables = {"PYTHONPATH": f"{package}{os.pathsep}{ROOT}", native.SWITCH: str(table == "python")}
    command = [sys.executable, "-P", "-m", "tests.model", set_up, f"--calls={calls}", f"--seed={table}"]
    return subprocess.run(command, env=os.environ | variables, capture_output=True, text=True, timeout=600, check=False)


def assert_no_difference(run: subprocess.CompletedProcess) -> None:
    assert run.returncode == 0, run.stdout + run.stderr
    assert ": 0 differences" in run.stdout


@pytest.mark.parametrize("set_up", SET_UPS)
def test_each_set_up_behaves_as_the_model(set_up):
    assert_no_difference(compared(set_up, 200, native.TABLE))


@pytest.mark.long
@pytest.mark.slow
@needs_native  # otherwise the test above has used the Python table
@pytest.mark.parametrize("set_up", ["replicas", "process"])  # .ci/search runs all
def test_so_it_does_with_the_python_table(set_up):
    assert_no_difference(compared(set_up, 600, "python"))
