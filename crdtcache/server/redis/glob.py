"""The patterns of commands such as KEYS, with the error of Redis for a bad one."""

from collections.abc import Callable

from crdtcache.core import glob
from crdtcache.server.redis.protocol import CommandError


def matcher(pattern: bytes) -> Callable[[bytes], object]:
    """As `core.glob.matcher`. Raises `CommandError`."""
    try:
        return glob.matcher(pattern)
    except ValueError as error:
        raise CommandError(f"ERR {error}") from None
