"""`Node.inspect`: collects what a node knows about one key. `inspect_key` puts it into words."""

from __future__ import annotations

from typing import Any

from crdtcache.admin.inspect_key import sentence
from crdtcache.admin.similar_keys import DJANGO_DEFAULT, is_djangos, similar_keys
from crdtcache.cache.interfaces.cluster_view import Readiness
from crdtcache.cache.state.node_state import NodeState
from crdtcache.config.settings import Settings
from crdtcache.core.entry import VALUE, Packed
from crdtcache.core.wire.regional import regional_key
from crdtcache.errors import EncodeError
from crdtcache.loading.loader_api import LoaderApi


class Inspector:
    """Explains the keys of one node."""

    def __init__(self, state: NodeState, loads: LoaderApi, settings: Settings) -> None:
        self._state, self._loads, self._reader = state, loads, loads.reader
        self._settings = settings

    def inspect(self, key: Any) -> str:
        """Explain why `key` is here or missing.

        Django stores "price" under a key such as ":1:price". If `key` is missing and such a key is known, that key is
        explained too, because the user may have meant it.
        """
        own = self._explain(key)
        if not isinstance(key, str) or self._reader.visible(key) is not None:
            return own
        if self._state.cluster.readiness() is Readiness.SILENT:
            return own
        for stored in similar_keys(self._reader, key):
            if is_djangos(stored, key):
                return f"{own}; but Django's cache has it under another key: {self._explain(stored)}"
        usual = self._loads.converter.as_key(DJANGO_DEFAULT + key)
        # The key with Django's prefix has no value here either. If it has left a tombstone or a ghost, tell the user
        # what became of its value.
        if self._state.cluster.trace(usual).entry is not None:
            return f"{own}; Django's cache had it under another key: {self._explain(usual)}"
        return own

    def _explain(self, key: Any) -> str:
        own_key = self._loads.converter.as_key(key)
        self._state.fetch_entry(own_key)
        reading = self._state.clock.reading()
        entry, clear_version, seen, peers, evicted, here = self._state.cluster.trace(own_key)
        if entry is None and self._state.cluster.readiness() is Readiness.SILENT:
            return f"{key!r} is not here, and the replica that this node follows does not answer"
        bootstrapping = not self._state.cluster.can_serve()
        unreadable = ""
        try:
            if entry is not None and isinstance(entry[VALUE], Packed):
                self._loads.converter.unpack(entry[VALUE], own_key)
        except EncodeError as error:
            unreadable = str(error)
        if self._loads.is_guard(key):
            regional = regional_key(self._settings.region, key)
            return f"{key!r} has a value of its own in each region: {self.inspect(regional)}"
        if (tag := self._reader.invalid_tag(self._reader.visible(key))) is not None:
            why = f"its tag {tag!r} was invalidated or lost" if tag else "it was invalidated"
            return f"{key!r} is not here: {why} after the value was made"
        refused = [each for each in list(self._loads.outcomes.refused) if each[0] == key]
        return sentence(
            key,
            entry,
            clear_version,
            seen,
            peers,
            own=self._state.backend.origin,
            cluster=self._settings.cluster,
            region=self._settings.region,
            evicted=evicted,
            here=here,
            largest=self._loads.converter.largest,
            unreadable=unreadable,
            bootstrapping=bootstrapping,
            refused=refused[-1][1:] if refused else None,
            now_ms=reading.wall_ms,
        )
