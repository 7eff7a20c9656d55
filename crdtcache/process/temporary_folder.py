"""The folder for temporary files in which the processes of a host meet, also while its disk is full.

`tempfile.gettempdir` skips each folder in which it cannot write some bytes. Sockets and locks need none. So on a full
disk it would lead a new worker away from its replica, or find no folder at all.
"""

import errno
import os
import tempfile
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final

_VARIABLES: Final = ("TMPDIR", "TEMP", "TMP")
_USUAL: Final = ("/tmp", "/var/tmp", "/usr/tmp", os.curdir)  # noqa: S108 - `check_own` guards the subfolder
_IN_MEMORY: Final = "/dev/shm"  # noqa: S108
_NO_ROOM: Final = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)


def temporary_folder(subfolder: str) -> Path:
    """The folder that `tempfile` chooses while disks have room, if `subfolder` can exist there. Raises OSError."""
    try:
        chosen = tempfile.gettempdir()
    except FileNotFoundError:
        if (found := _despite_full_disk(None, subfolder)) is None:
            raise
        return Path(found)
    return Path(_despite_full_disk(chosen, subfolder) or chosen)


@cache  # `tempfile` also stays with its choice when the disk has room again
def _despite_full_disk(chosen: str | None, subfolder: str) -> str | None:
    """The folder to use instead of `chosen`, if `tempfile` has skipped its first candidate for lack of room."""
    candidates = _writable_candidates()
    has_skipped = chosen is None or chosen in candidates[1:]
    if not (candidates and has_skipped and _is_full(candidates[0])):
        return None
    for folder in (candidates[0], chosen or _IN_MEMORY):
        with suppress(OSError):  # a new subfolder may need a block
            Path(folder, subfolder).mkdir(mode=0o700, exist_ok=True)
            return folder
    return None


def _writable_candidates() -> list[str]:
    """The folders that `tempfile` tries, in its documented order."""
    found: dict[str, None] = {}
    for folder in (*map(os.environ.get, _VARIABLES), *_USUAL):
        if folder and os.access(folder, os.W_OK | os.X_OK):
            with suppress(FileNotFoundError):  # the working directory was removed
                found[os.path.abspath(folder)] = None  # noqa: PTH100 - as `tempfile` spells it
    return list(found)


def _is_full(folder: str) -> bool:
    try:
        with tempfile.TemporaryFile(dir=folder, buffering=0) as file:
            file.write(b"room")
    except OSError as error:
        return error.errno in _NO_ROOM
    return False
