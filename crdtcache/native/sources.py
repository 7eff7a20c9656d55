"""The fingerprint of the C sources. The build compiles it into the extension, so that a stale one is noticed."""

import os
import zlib


def fingerprint(folder: str) -> int | None:
    """A checksum of the C files in `folder`. None if there are none, as in an installed wheel."""
    try:
        names = sorted(name for name in os.listdir(folder) if name.endswith((".c", ".h")))  # noqa: PTH208
    except OSError:  # inside a zip file or a frozen program
        return None
    checksum = 0
    for name in names:
        with open(os.path.join(folder, name), "rb") as file:  # noqa: PTH118, PTH123 - pathlib takes 5 ms to import
            checksum = zlib.crc32(file.read(), checksum)
    return checksum if names else None
