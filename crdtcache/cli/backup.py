"""`crdtcache backup` and `crdtcache restore`: their folders, their progress bar and their report."""

from __future__ import annotations

import argparse
import os
import shutil
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from math import inf
from pathlib import Path
from typing import Final

from crdtcache.cli.output import write_lines
from crdtcache.config.env_and_url import from_env
from crdtcache.errors import ConfigError
from crdtcache.network.control_client import NotRunning, ask, nodes
from crdtcache.storage.backup import Copied, back_up, restore
from crdtcache.storage.backup_files import Progress
from crdtcache.usage.host_table import size_text

_REDRAW_S: Final = 0.1


def run_backup(options: argparse.Namespace) -> int:
    """Copy the folder of the nodes into a backup. It fails if a running node cannot save there."""
    folder, backup = _folders(options)
    with _progress_bar() as progress:
        copied = back_up(folder, backup, progress)
    write_lines(sys.stdout, [*map(_line, copied), f"backed up to {backup}, and verified"])
    worst = 0
    for cluster, states in _disk_states(folder).items():
        if "failing" in states:
            text = f"the copy of cluster {cluster!r} is out of date: its node cannot save; `crdtcache status` says why"
            write_lines(sys.stderr, [text])
            worst = 1
        elif not states:
            write_lines(sys.stderr, [f"not in this backup: cluster {cluster!r}, which does not save below {folder}"])
    return worst


def run_restore(options: argparse.Namespace) -> int:
    """Copy a backup into the empty folder of the nodes."""
    folder, backup = _folders(options)
    with _progress_bar() as progress:
        copied = restore(backup, folder, progress)
    undone = "deletes and log-outs after the backup are undone, unless a node that knows them still runs"
    write_lines(sys.stdout, [*map(_line, copied), f"restored to {folder}, and verified", undone])
    return 0


def _folders(options: argparse.Namespace) -> tuple[Path, Path]:
    variable = {"CRDTCACHE_PATH": os.environ["CRDTCACHE_PATH"]} if "CRDTCACHE_PATH" in os.environ else {}
    folder = options.path if options.path is not None else from_env("CRDTCACHE_", variable).get("path")
    if not folder:
        raise ConfigError("the folder of the nodes is not known: set CRDTCACHE_PATH, or give --path")
    if not options.backup:
        raise ConfigError("the name of the backup's folder is empty")
    return Path(os.path.expanduser(folder)), Path(os.path.expanduser(options.backup))  # noqa: PTH111 - as for path=


def _line(copied: Copied) -> str:
    evicted = f", with {copied.evicted:,} evicted values" if copied.evicted else ""
    return f"{copied.file}: {size_text(copied.size)}{evicted}"


def _disk_states(folder: Path) -> dict[str, set[str]]:
    """For each cluster with a replica on this host, the `disk` states of its nodes that use `folder` or a subfolder."""
    found: dict[str, set[str]] = {}
    with suppress(OSError):  # without the sockets' folder, no node can be asked
        for socket, _ in nodes():
            with suppress(NotRunning):
                if not (status := ask(socket, {"do": "status"}))["partial"]:
                    states, path = found.setdefault(status["cluster"], set()), status["settings"]["path"]
                    if path and Path(path).resolve().is_relative_to(folder.resolve()):
                        states.add(status["disk"])
    return found


@contextmanager
def _progress_bar() -> Iterator[Progress]:
    """A bar on stderr if that is a terminal. It is erased at the end."""
    drawn_s = -inf

    def draw(step: str, done: int, total: int) -> None:
        nonlocal drawn_s
        if sys.stderr.isatty() and (done >= total or time.monotonic() - drawn_s > _REDRAW_S):
            drawn_s, share = time.monotonic(), min(1.0, done / total) if total else 1.0
            line = f"[{'#' * int(24 * share):<24}] {share:4.0%} {step}"
            sys.stderr.write(f"\r{line[: shutil.get_terminal_size().columns - 1]}\x1b[K")
            sys.stderr.flush()

    try:
        yield draw
    finally:
        if drawn_s > -inf:
            sys.stderr.write("\r\x1b[K")
