"""The memory limit of the container or systemd unit in which this process runs (Linux cgroups, versions 1 and 2)."""

from __future__ import annotations

import logging
from contextlib import suppress
from functools import cache
from pathlib import Path, PurePosixPath

__all__ = ["beyond_limit", "memory_limit"]

_log = logging.getLogger("crdtcache")


@cache
def memory_limit(root: Path = Path("/")) -> int | None:
    """The least limit in bytes of this process's cgroup and its ancestors; None if there is none."""
    try:
        lines = (root / "proc/self/cgroup").read_text(errors="replace").splitlines()
    except OSError:
        return None
    limits = []
    for line in lines:
        controllers, _, group = line.partition(":")[2].partition(":")
        if controllers and "memory" not in controllers.split(","):
            continue
        mount, file = ("memory", "memory.limit_in_bytes") if controllers else ("", "memory.max")
        own = PurePosixPath(group.lstrip("/"))
        # A container may see the host's name of its group, while the group itself is mounted at the top.
        for folder in (own, *own.parents):
            with suppress(OSError, ValueError):  # "max" is no limit
                limits.append(int((root / "sys/fs/cgroup" / mount / folder / file).read_text()))
    return min((limit for limit in limits if limit < 1 << 62), default=None)


@cache
def beyond_limit(max_bytes: int | None, limit: int | None) -> str:
    """The condition of a cache that may outgrow `limit`, or "". It is logged once in a process."""
    if max_bytes is None or limit is None or max_bytes <= limit:
        return ""
    text = (
        f"max_bytes={max_bytes} is above the memory limit of this container, {limit} bytes: the system would kill the "
        "process before the cache evicts; lower max_bytes=, which each worker process may use"
    )
    _log.warning("%s", text)
    return text
