"""Tells the venvs of a host apart, so that its replica process can follow a deploy into a new one.

Decision: the replica stays while any process uses its venv. So two venvs that are both in use never pass it back and
forth. Refused: to prefer the newer venv. A rollback returns to an older one, and then removes the newer.
"""

import os
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgpack

type Installation = Mapping[str, str]
"""Some installed files, each with a text that changes when it is replaced. Empty for a worker that tells none."""

# A dependency counts too, because several venvs may share one checkout of this package. An archive has no such files.
_FILES: Final = [str(path.absolute()) for path in (Path(__file__), Path(msgpack.__file__)) if os.access(path, os.F_OK)]


def installation(files: Iterable[str] = _FILES) -> Installation:
    """What a new process would find at `files`, by default at those from which this one was loaded."""
    found = dict.fromkeys(files, "")
    for file in found:
        with suppress(OSError):
            status = Path(file).stat()
            found[file] = f"{status.st_ino} {status.st_mtime_ns}"
    return found


def is_removed(files: Iterable[str] = _FILES) -> bool:
    """Whether no process can start from these files any more."""
    return not all(installation(files).values())


def should_move(own: Installation, in_use: Iterable[Installation], offered: Iterable[Installation]) -> bool:
    """Whether a replica should leave `own` for one of the installations of its connected workers, which are `offered`.

    `in_use` has those of all workers and their supervisors.
    """
    others = [each for each in offered if each and each != own]
    if not others or (own in in_use and not is_removed(own)):
        return False
    return any(each == installation(each) and not is_removed(each) for each in others)
