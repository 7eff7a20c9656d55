"""The memory and the open files of a process, and whether they have grown."""

import os
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from crdtcache.storage.value_log.log import VALUES

__all__ = ["Usage", "growth", "usage"]

_MOST_BYTES = 20_000_000
_MOST_FILES = 2


class Usage(NamedTuple):
    rss: int
    files: int

    def __str__(self) -> str:
        return f"{self.rss / 1e6:.0f} MB, {self.files} files"


def usage(pid: int | str = "self") -> Usage:
    """Zeros where there is no /proc."""
    folder = Path(f"/proc/{pid}")
    if not Path("/proc/self").exists():
        return Usage(0, 0)
    pages = int((folder / "statm").read_text().split()[1])
    return Usage(pages * os.sysconf("SC_PAGE_SIZE"), _open_files(folder))


def _open_files(process: Path) -> int:
    """The descriptors of a process, less one for each segment of a value log, which gains segments until it is full."""
    targets = []
    for descriptor in (process / "fd").iterdir():
        with suppress(FileNotFoundError):  # it was closed meanwhile
            targets.append(descriptor.readlink())
    segments = {target for target in targets if target.parent.name == VALUES and target.is_file()}
    return len(targets) - len(segments)


def growth(name: str, first: Usage, last: Usage) -> list[str]:
    """What has grown too much between two moments at which all nodes were connected."""
    wrong = []
    if last.rss - first.rss > _MOST_BYTES:
        wrong.append(f"{name} has grown by {(last.rss - first.rss) / 1e6:.0f} MB")
    if last.files - first.files > _MOST_FILES:
        wrong.append(f"{name} has {last.files - first.files} more open files")
    return wrong
