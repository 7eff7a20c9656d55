"""The guard in `tests/unit/conftest.py`."""

import subprocess
import sys
import time

import pytest

from crdtcache import Node
from tests.unit import conftest


@pytest.mark.parametrize(
    ("what", "deed"),
    [
        ("sleeps", lambda: time.sleep(0.001)),
        ("starts a process", lambda: subprocess.run([sys.executable, "-S", "-c", ""], check=True)),
        ("opens a socket", lambda: Node(listen="127.0.0.1:0", control=False).start().close()),
    ],
)
def test_it_notes_what_a_test_does_in_any_of_its_threads(what, deed):
    found = conftest._Guard.running.found
    deed()
    noted, found[:] = found[0], []
    assert noted.startswith(what)


def test_a_test_with_a_note_fails():
    guard = conftest._Guard.running
    phase = conftest._guarded(object())
    next(phase)
    time.sleep(0.001)
    with pytest.raises(pytest.fail.Exception, match=r"a unit test sleeps in .*test_guard.py:\d+\. Use tests.memory"):
        next(phase)
    assert guard.found == []
