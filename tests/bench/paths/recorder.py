"""Notes each call of the package's Python in this process, while a round is open.

All processes share one byte in a file. It holds the number of the open round, or 0.
"""

import mmap
import os
import sys
import threading
import time
from pathlib import Path
from typing import NamedTuple

import crdtcache

_PACKAGE = f"{Path(crdtcache.__file__).parent}/"


class Call(NamedTuple):
    """The start of a function, or the resumption of a generator or coroutine."""

    round: int
    at_ns: int
    process: str
    thread: str
    depth: int
    function: str


def open_round(folder: Path) -> mmap.mmap:
    with (folder / "round").open("r+b") as file:
        return mmap.mmap(file.fileno(), 1)


def record(folder: str, process: str) -> None:
    shared = open_round(Path(folder))
    log = os.open(f"{folder}/{process}.calls", os.O_WRONLY | os.O_CREAT | os.O_APPEND)

    def note(code, _):
        if not code.co_filename.startswith(_PACKAGE):
            return sys.monitoring.DISABLE
        if number := shared[0]:
            function = f"{code.co_qualname}  {code.co_filename.removeprefix(_PACKAGE)}:{code.co_firstlineno}"
            call = Call(number, time.monotonic_ns(), process, threading.current_thread().name, _depth(), function)
            os.write(log, "\t".join(map(str, call)).encode() + b"\n")
        return None

    tool, events = sys.monitoring.PROFILER_ID, sys.monitoring.events
    sys.monitoring.use_tool_id(tool, "paths")
    sys.monitoring.register_callback(tool, events.PY_START, note)
    sys.monitoring.register_callback(tool, events.PY_RESUME, note)
    sys.monitoring.set_events(tool, events.PY_START | events.PY_RESUME)


def _depth() -> int:
    depth = 0
    frame = sys._getframe()
    while frame := frame.f_back:
        depth += frame.f_code.co_filename.startswith(_PACKAGE)
    return depth


def read(folder: Path, process: str) -> list[Call]:
    rows = (line.split("\t") for line in (folder / f"{process}.calls").read_text().splitlines())
    return [
        Call(int(number), int(at), name, thread, int(depth), what) for number, at, name, thread, depth, what in rows
    ]
