"""The backend of dogpile.cache as oslo.cache makes it. `contrib.oslo` registers it."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from crdtcache.contrib.dogpile import CrdtBackend

__all__: list[str] = []

#: The beginnings of the arguments that oslo.cache gives to every backend that is not Redis.
_FOR_MEMCACHED: Final = ("socket_", "username", "password", "dead_retry", "sasl_", "pool_")


class OsloBackend(CrdtBackend):
    """Ignores the arguments of memcached, and starts the node with the service.

    Otherwise a restarted host would pass on the revocations on its disk only at its first request.
    """

    _title = "oslo.cache"

    def __init__(self, arguments: Mapping[str, Any]) -> None:
        options = {name: value for name, value in arguments.items() if not name.startswith(_FOR_MEMCACHED)}
        if isinstance(options.get("url"), list):  # the option `memcache_servers`
            del options["url"]
        super().__init__(options)
        self._first_use.node()
