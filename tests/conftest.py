"""What every test gets: the hypothesis profiles, and its place. Quick pure tests run first, real processes last.

`dev` is quick and random, `ci` (chosen by the variable CI) larger and derandomized, so that a red run can be
repeated anywhere, and `deep` is for a night by hand: HYPOTHESIS_PROFILE=deep python -m pytest.
"""

from __future__ import annotations

import gc
import os
import signal
import sys
from concurrent.futures import Executor
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from hypothesis import HealthCheck, settings

if TYPE_CHECKING:
    from tests.sim.many import Many

# No deadline: the machine is shared, and a test that asserts times asserts the neighbours. Likewise "too slow".
_SHARED = {"deadline": None, "suppress_health_check": [HealthCheck.too_slow]}

settings.register_profile("dev", max_examples=50, **_SHARED)
settings.register_profile("ci", max_examples=60, derandomize=True, **_SHARED)
settings.register_profile("deep", max_examples=10_000, **_SHARED)
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE") or ("ci" if os.environ.get("CI") else "dev"))

_FIRST = ("style", "values", "config", "laws", "core", "transcripts", "cache", "loading", "cluster")
_LAST = ("conformance", "hosts", "chaos", "demo", "sim")
_PURE = ("style", "values", "laws", "core", "transcripts", "sim")
_PATIENT = ("conformance", "hosts", "chaos", "demo")

# Hundreds of processes are started, and with compiled files each takes half the time for that.
sys.dont_write_bytecode = False
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)

# Of three test processes, two run the tests with sockets and processes, which wait for half of their time. The third
# one runs the pure tests meanwhile. A service's own rule for such processes (`crdtcache.config.xdist`) is not wanted.
_SIDE_BY_SIDE = os.environ.pop("PYTEST_XDIST_WORKER", None) is not None
_USUAL = os.nice(0)

# A shell lets its background jobs ignore Ctrl-C, and their children inherit that. Tests that send it would hang.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Sort the folders by how soon they tell, and keep the tests together that need real time."""
    items.sort(key=_turn)
    for item in items:
        if _folder(item) not in _PURE or _waits(item):
            item.add_marker(pytest.mark.xdist_group("patient" if _folder(item) in _PATIENT else "real"))
            if os.environ.get("CI"):  # its machine may stand still for seconds; the summary tells what was run again
                item.add_marker(pytest.mark.flaky(reruns=1))


def pytest_collection_finish() -> None:
    """The garbage collector need not look at all modules and tests again and again. It took a sixth of the time."""
    gc.collect()
    gc.freeze()


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Begin with the long runs at the first test, and let pure tests take only the time that the real ones leave."""
    group = item.get_closest_marker("xdist_group")
    if _SIDE_BY_SIDE:
        _be_nice(10 if group is None else 0)
    if not _SIDE_BY_SIDE or (group is not None and group.args == ("real",)):
        _begin(item.session)


def pytest_sessionfinish() -> None:
    """End the long runs."""
    if _executors:
        _executors.pop().shutdown(cancel_futures=True)


@pytest.fixture(scope="session")
def many() -> Many:
    """What takes many runs of the simulator. They use the time in which other tests wait."""
    return _long_runs()


_executors: list[Executor] = []


@cache
def _begin(session: pytest.Session) -> None:
    if any(map(_waits, session.items)):
        _long_runs()


@cache
def _long_runs() -> Many:
    from tests.sim.many import handed_out, two_processes

    _executors.append(two_processes())
    return handed_out(_executors[0])


def _be_nice(more: int) -> None:
    with suppress(PermissionError):  # only root may go back
        os.nice(_USUAL + more - os.nice(0))


def _waits(item: pytest.Item) -> bool:
    return "many" in getattr(item, "fixturenames", ())


def _turn(item: pytest.Item) -> int:
    folder = _folder(item)
    if folder in _FIRST:
        return _FIRST.index(folder) - len(_FIRST)
    return _LAST.index(folder) + 1 if folder in _LAST else 0


def _folder(item: pytest.Item) -> str:
    return item.path.relative_to(Path(__file__).parent).parts[0]
