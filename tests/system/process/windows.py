"""Importing this makes Python on Linux look as it does on Windows, to all modules that are imported later."""

import fcntl
import os
import selectors
import socket
import stat
import sys
import time
import types
from functools import partial

# These choose their own ways by the real system.
import hypercorn.trio  # noqa: F401
import redis  # noqa: F401
import starlette.applications  # noqa: F401
import trio  # noqa: F401


def _locking(file: int, _mode: int, _length: int) -> None:
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise PermissionError(13, "Permission denied") from None


def _close_file(file: int, close=os.close) -> None:
    if stat.S_ISSOCK(os.fstat(file).st_mode):
        raise OSError(9, "Bad file descriptor")
    close(file)


class _Select(selectors.SelectSelector):
    def select(self, timeout=None):
        if not self.get_map():
            raise OSError(10022, "An invalid argument was supplied")
        return super().select(timeout)


socket.socketpair = partial(socket.socketpair, socket.AF_UNIX)  # Windows makes one of TCP
for module, names in {
    os: "fork register_at_fork getuid geteuid memfd_create pread pwrite nice sysconf",
    socket: "AF_UNIX SO_PEERCRED SO_REUSEPORT TCP_NOTSENT_LOWAT",
    time: "clock_gettime clock_gettime_ns CLOCK_BOOTTIME CLOCK_MONOTONIC CLOCK_MONOTONIC_RAW",
}.items():
    for name in names.split():
        vars(module).pop(name, None)
os.close = _close_file
selectors.DefaultSelector = _Select
sys.modules.update(fcntl=None, resource=None, pwd=None, msvcrt=types.SimpleNamespace(locking=_locking, LK_NBLCK=2))
