"""Reloaded code: a node that a module has started must not go on beside its successor.

`importlib.reload`, `%autoreload` in IPython, and a notebook cell that runs again execute the code of a module once
more. The node that it made before is closed then.

The development servers of Flask, Django and uvicorn import the application in two processes: one serves, and one waits
to restart it. The node in the second process is closed.

Decision: a reload is detected by the code object that makes the node. A loop that makes several nodes runs one code
object, but reloaded code is a new one. Refused: closing a node when nothing refers to it. The garbage collector could
then close a node that exists only to run its event handlers.
"""

from __future__ import annotations

import faulthandler
import logging
import re
import sys
import threading
import time
import traceback
import weakref
from contextlib import suppress
from functools import partial
from types import CodeType, FrameType
from typing import Final, Protocol

from crdtcache.process.threads import start_daemon

log = logging.getLogger("crdtcache")

# For each auto-reloader's module, the function in which its parent process waits to restart the server.
_SUPERVISORS: Final = {
    "werkzeug._reloader": "restart_with_reloader",
    "django.utils.autoreload": "restart_with_reloader",
    "uvicorn.supervisors.basereload": "run",
}
# Frames that are skipped, so that a node made in a comprehension still counts as made at a module's top level.
_INNER: Final = ("<listcomp>", "<dictcomp>", "<setcomp>", "<genexpr>")
_POLL_S: Final = 0.2
_MOST_POLLS: Final = 100  # polls `_POLL_S` apart, so 20 s in all; a reloader has started by then


class Closable(Protocol):
    """The part of `Lifecycle` that is needed to close a node after a reload."""

    @property
    def running(self) -> bool:
        """Whether the node's network is up."""
        ...

    def close(self, timeout: float) -> None:
        """Close the node within `timeout` seconds."""
        ...


# For each module name and file: the code object of the module's top level, and the nodes that it has made. If another
# code object makes a node under the same name and file, the module was reloaded.
_made: Final[dict[tuple[str, str], tuple[CodeType, weakref.WeakSet[Closable]]]] = {}


def close_former(node: Closable) -> None:
    """If `node` is made at the top level of a reloaded module, close the nodes from the module's earlier load."""
    code = _top_level()
    if code is None:
        return
    name, file, running = code
    # Also close the nodes that this file made as `__mp_main__`. `multiprocessing` loads the main script under that
    # name, and a server then imports it once more under its real name.
    for former in ((name, file), ("__mp_main__", file)):
        if former in _made and _made[former][0] is not running:
            log.info("the module %s was loaded again: its former node is closed", name)
            for each in _made.pop(former)[1]:
                each.close(1.0)
    _made.setdefault((name, file), (running, weakref.WeakSet()))[1].add(node)


def close_in_supervisor(node: Closable) -> None:
    """Close `node` as soon as this process turns out to be the one that only restarts a development server.

    Watches the main thread for 20 s if `node` is started while the application is loaded.
    """
    if _top_level() is not None or "django" in sys.modules:
        # If the system refuses a new thread, do without this check.
        with suppress(RuntimeError, MemoryError):
            start_daemon(partial(_watch, weakref.ref(node)), "crdtcache reloads")


def _top_level() -> tuple[str, str, CodeType] | None:
    """The name, the file and the code of the module whose top level calls this package; None for a function."""
    frame: FrameType | None = sys._getframe(1)  # noqa: SLF001
    while frame is not None and (
        frame.f_globals.get("__name__", "").startswith("crdtcache.") or frame.f_code.co_name in _INNER
    ):
        frame = frame.f_back
    if frame is None or frame.f_code.co_name != "<module>" or frame.f_code.co_filename.startswith("<"):
        return None
    return frame.f_globals.get("__name__", ""), frame.f_code.co_filename, frame.f_code


def _watch(found: weakref.ref[Closable]) -> None:
    for _ in range(_MOST_POLLS):
        time.sleep(_POLL_S)
        node = found()
        if node is None or not node.running:
            return
        if _shared_check():
            log.info("this process only restarts another one that serves: its node is closed")
            node.close(1.0)
            return
        del node  # so that a forgotten node is not kept while this thread sleeps


class _SharedCheck:
    """`_only_restarts`, at most once in `_POLL_S` for all nodes. Its cost grows with their threads."""

    def __init__(self) -> None:
        self._due_s, self._result = 0.0, False

    def __call__(self) -> bool:
        if time.monotonic() >= self._due_s:
            self._due_s, self._result = time.monotonic() + _POLL_S, False  # first, so that no other thread begins one
            self._result = _only_restarts()
            self._due_s = time.monotonic() + _POLL_S
        return self._result


_shared_check: Final = _SharedCheck()


def _only_restarts() -> bool:
    """Whether the main thread waits in one of the functions of `_SUPERVISORS`."""
    if not any(module in sys.modules for module in _SUPERVISORS):
        return False
    calls = _calls_of_main_thread() if sys.version_info >= (3, 12) else _calls_of_all_threads()
    modules = [(re.sub(r"[\\/]", ".", file).removesuffix(".py"), called) for file, called in calls]
    return any(
        path.endswith(module) and called == name for path, called in modules for module, name in _SUPERVISORS.items()
    )


def _calls_of_main_thread() -> list[tuple[str, str]]:
    """The file and function name of each frame on the main thread's stack."""
    top = sys._current_frames().get(threading.main_thread().ident or 0)  # noqa: SLF001
    return [(frame.f_code.co_filename, frame.f_code.co_name) for frame, _ in traceback.walk_stack(top)] if top else []


def _calls_of_all_threads() -> list[tuple[str, str]]:
    """The frames of all threads, from a `faulthandler` dump. On CPython 3.11, `sys._current_frames` may crash."""
    import tempfile  # imported late, since that takes some ms and few processes need it

    with suppress(OSError), tempfile.TemporaryFile("w+") as dump:
        faulthandler.dump_traceback(dump)
        dump.seek(0)
        return re.findall(r'File "(.*)", line \S+ in (.*)', dump.read())
    return []
