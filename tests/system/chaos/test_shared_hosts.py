"""Hosts with one copy each, for some seconds. `python -m tests.system.chaos.shared_hosts` makes the real runs."""

import subprocess
import sys

import pytest

from tests.system.chaos.crew import sized
from tests.system.chaos.growth import Usage, growth, usage
from tests.system.chaos.network import unavailable
from tests.system.chaos.shared_hosts import logouts, soak
from tests.waiting import eventually

pytestmark = pytest.mark.chaos


def test_no_follower_shows_a_session_after_a_confirmed_logout():
    assert logouts(sized(30, 1_000), kills=sized(2, 20), seed=1, say=print) == []


@pytest.mark.long
def test_hosts_with_faults_undo_no_logout_and_agree():
    if (reason := unavailable()) is not None:
        pytest.skip(reason)
    assert soak(sized(8, 120), seed=1, say=print) == []


def test_growing_memory_and_open_files_are_named():
    first = Usage(50_000_000, 20)
    assert growth("a", first, Usage(55_000_000, 21)) == []
    assert growth("a", first, Usage(80_000_000, 30)) == ["a has grown by 30 MB", "a has 10 more open files"]


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_a_segment_counts_as_a_leak_if_it_is_open_twice_or_was_freed(tmp_path):
    segment = tmp_path / "values" / "1"
    segment.parent.mkdir()
    with segment.open("w") as file, subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=file, stderr=file) as child:
        eventually(lambda: usage(child.pid).files == 2)  # stdin, and the second descriptor
        segment.unlink()
        eventually(lambda: usage(child.pid).files == 3)
