"""The guard of this folder: a test fails if it opens a socket, starts a process or calls `time.sleep`.

Those are the ways in which a test comes to depend on the load of the machine. There are two exceptions. `git` may be
started, because it supplies the source of a release. And the second run of a test with followers (`tests.backends`)
connects them by sockets; it has the mark `slow`.
"""

import sys
import threading
import time
import traceback
from collections.abc import Generator

import pytest

from crdtcache.process.socket_owner import names_owners
from tests.pages import TOP

_FORBIDDEN = {
    "socket.bind": "opens a socket",
    "socket.connect": "opens a socket",
    "subprocess.Popen": "starts a process",
    "os.fork": "starts a process",
    "os.system": "starts a process",
}
_ADVICE = (
    "Use tests.memory.MemoryCluster, Node(listen=None, control=False) and tests.waiting.eventually, "
    "or move the test to tests/system/."
)
_TESTS = str(TOP / "tests")
_sleep = time.sleep


class _Guard:
    """Notes what one test does. It raises nothing, because a node would catch that and try again."""

    running: _Guard | None = None

    def __init__(self) -> None:
        self.found: list[str] = []
        self._earlier = set(threading.enumerate()) - {threading.main_thread()}  # adapters keep their nodes

    def note(self, what: str) -> None:
        thread = threading.current_thread()
        if thread in self._earlier or thread.name.startswith("Trio"):  # its workers serve the whole process
            return
        stack = traceback.extract_stack()
        if not any(frame.name == "_find_and_load" for frame in stack):  # some packages probe the system at import
            own = [
                frame for frame in stack[:-2] if frame.filename.startswith(str(TOP)) and ".venv" not in frame.filename
            ]
            self.found.append(f"{what} in {own[-1].filename}:{own[-1].lineno}" if own else what)


def _audit(event: str, arguments: tuple[object, ...]) -> None:
    guard = _Guard.running
    if guard is not None and event in _FORBIDDEN and arguments[:1] != ("git",):
        guard.note(_FORBIDDEN[event])


def _noted_sleep(seconds: float) -> None:
    guard = _Guard.running
    if guard is not None and seconds > 0 and sys._getframe(1).f_code.co_filename.startswith(_TESTS):
        guard.note("sleeps")
    _sleep(seconds)


names_owners()  # it opens a socket, once in a process
sys.addaudithook(_audit)


def _guarded(item: pytest.Item) -> Generator[None]:
    if hasattr(item, "callspec") and item.callspec.params.get("backend") == "follower":
        return (yield)
    guard = _Guard.running = _Guard()
    time.sleep = _noted_sleep
    try:
        result = yield
    finally:
        _Guard.running, time.sleep = None, _sleep
    if guard.found:
        pytest.fail(f"a unit test {guard.found[0]}. {_ADVICE}", pytrace=False)
    return result


@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup(item: pytest.Item) -> Generator[None]:
    return (yield from _guarded(item))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None]:
    return (yield from _guarded(item))
