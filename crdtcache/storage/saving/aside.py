"""Keeps the files of a folder that must not be served in a subfolder, where only an operator deletes them.

Decision: the values get a second name there, and do not move. The node may have them open, and it never changes a
stored value. It removes its own names once no key refers to them.
"""

import os
import shutil
import tempfile
import time
from contextlib import suppress
from pathlib import Path

from crdtcache.process.files import sync_folder
from crdtcache.storage.change_log.change_log_file import ASIDE, ENTRIES
from crdtcache.storage.value_log.log import VALUES


def set_aside(log: Path) -> None:
    """Move the change `log` into a new subfolder beside it, so that a new one can take its place. Raises OSError."""
    if not log.exists():
        return
    folder = log.parent
    aside = Path(tempfile.mkdtemp(prefix=time.strftime(f"{ASIDE}%Y-%m-%d-%H%M%S-", time.gmtime()), dir=folder))
    with suppress(OSError):  # there may be no values, or no room for their names
        shutil.copytree(folder / VALUES, aside / VALUES, copy_function=os.link)
    with suppress(FileNotFoundError):  # the journal goes first, because SQLite would apply it to the new file
        Path(f"{log}-wal").rename(aside / f"{ENTRIES}-wal")
    log.rename(aside / ENTRIES)
    sync_folder(folder)
