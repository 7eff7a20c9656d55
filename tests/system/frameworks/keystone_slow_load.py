"""A proxy of dogpile.cache that holds a project between the database and the cache, as a slow thread would."""

import time
from pathlib import Path

from dogpile.cache.proxy import ProxyBackend


class SlowLoad(ProxyBackend):
    """Given a file "hold-ID", the next load of that project renames it to "held", and waits while that exists."""

    def set(self, key, value):
        row = value.payload
        if isinstance(row, dict) and (order := Path.home() / f"hold-{row.get('id')}").exists():
            held = order.rename(Path.home() / "held")
            end_s = time.monotonic() + 60
            while held.exists() and time.monotonic() < end_s:
                time.sleep(0.01)
        self.proxied.set(key, value)
