"""Presents a namespace whose entries no replica evicts, and whose listings are complete.

`cache.pinned_names` marks each write as exempt from eviction, and `whole_reads` has the rules of the listings.
"""

from collections.abc import Hashable, ItemsView, Iterator
from typing import Any, cast

from crdtcache.cache.interfaces.backend import SetOptions
from crdtcache.cache.pinned_names import Declaration
from crdtcache.config.times_and_sizes import MISSING, Default, Seconds, milliseconds
from crdtcache.loading.declarations import PINNED
from crdtcache.loading.namespaces.mirroring import Mirroring
from crdtcache.loading.namespaces.namespace import Namespace
from crdtcache.loading.namespaces.whole_reads import WholeReads


class PinnedNamespace[K: Hashable = Any, V = Any](Namespace[K, V]):
    """A namespace whose entries are never evicted, and whose listings are complete: `Node.namespace(pin=True)`."""

    __slots__ = ("_declaration", "_reads")

    def __init__(self, reads: WholeReads, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._reads = reads
        ttl = cast("Seconds | None", self._ttl)
        with reads.state.lock:  # this revokes the permit of the C code, whose next one leaves these keys to Python
            self._declaration: Declaration = self._cache.converter.pinned.declare(self.name, ttl)
        if self.name in self._cache.converter.pinned.own:
            self._cache.declarations.add(PINNED, self.name, milliseconds(self._declaration.ttl or 0, "ttl"))

    def mirror(self) -> Mirroring[K, V]:
        """A block for `with` or `async with` that gives a live, read-only dict of all entries.

        See `Namespace.mirror`.
        """
        return Mirroring(self._reads, self._tenants.prefix(), self._prefix, self._own)

    def _ttl_of_set(self, ttl: Seconds | Default | None, options: SetOptions) -> Seconds | Default | None:
        options["pin"] = True  # so `aset` knows that a follower has to ask for room
        return super()._ttl_of_set(ttl, options)

    def __getitem__(self, key: K) -> V:
        try:
            return super().__getitem__(key)
        except KeyError:
            own = self._cache.converter.as_key(self.key(key))
            # A listing names the keys of evicted values too, so `dict(namespace)` must find them.
            if self._cache.reader.last_write(own) is not None:
                for _, value in self._reads.items([own]):
                    return cast("V", value)
            raise

    def _whole(self) -> dict[Any, K]:
        return dict(self._own(self._reads.keys(self._tenants.prefix() + self._prefix)))

    def __iter__(self) -> Iterator[K]:
        return iter(self._whole().values())

    def _items(self) -> Iterator[tuple[K, V]]:
        keys = self._whole()
        return ((keys[stored], value) for stored, value in self._reads.items(keys))

    def items(self) -> ItemsView[K, V]:
        """A view of all items, which also fetches evicted values. Raises `NoAnswer` or `EncodeError` if it cannot."""
        return _WholeItems(self)


class _WholeItems[K: Hashable, V](ItemsView[K, V]):
    __slots__ = ()
    _mapping: PinnedNamespace[K, V]

    def __iter__(self) -> Iterator[tuple[K, V]]:
        return self._mapping._items()  # noqa: SLF001

    def __contains__(self, item: object) -> bool:
        key, value = cast("tuple[K, V]", item)
        found = self._mapping.peek(key, MISSING)
        return found is not MISSING and found == value
