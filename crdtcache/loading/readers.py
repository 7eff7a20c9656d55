"""The cached functions and namespaces of a node, so that `writes` can store a value as the reader of its key would.

A reader is found by its key. Its parameters are taken by name from the call of the writer, and if that gives the same
key, it also gives the reader's tags. Otherwise the key must fit the reader's template.
"""

from __future__ import annotations

import weakref
from collections.abc import Hashable, Iterator
from contextlib import suppress
from typing import Any, NamedTuple, TypeVar

from crdtcache.config.units import Default
from crdtcache.loading.cached import Cached
from crdtcache.loading.keys import Call, KeyOf, by_name
from crdtcache.loading.results import Rule

__all__ = ["Readers", "StoreOptions"]

C = TypeVar("C", bound=Cached[Any, Any])

_MOST_NAMESPACES = 1_000


class StoreOptions(NamedTuple):
    """How one reader stores its results. `tags`: None if it has tags that the call of the writer does not tell."""

    rule: Rule
    tags: list[str] | None


class Readers:
    """The readers of one node. It does not keep a cached function alive."""

    def __init__(self) -> None:
        self._functions: dict[int, weakref.ref[Cached[Any, Any]]] = {}
        self._namespaces: dict[str, Rule] = {}

    def add(self, function: C) -> C:
        """Note a cached function, and return it."""
        number = id(function)
        self._functions[number] = weakref.ref(function, lambda _: self._functions.pop(number, None))
        return function

    def add_namespace(self, name: str, rule: Rule) -> None:
        """Note a namespace, if it is regional, or has a time to live or a stale time of its own."""
        has_times = rule.stale_ms or not isinstance(rule.ttl, Default)
        if rule.home is not None or (has_times and len(self._namespaces) < _MOST_NAMESPACES):
            self._namespaces[name] = rule

    def of(self, key: Hashable, writer: KeyOf, call: Call) -> list[StoreOptions]:
        """The terms of the functions that read `key`, which `writer` made of `call`; else those of its namespace."""
        return list(self._of_functions(key, writer, call)) or list(self._of_namespaces(key))

    def _of_functions(self, key: Hashable, writer: KeyOf, call: Call) -> Iterator[StoreOptions]:
        for reference in list(self._functions.values()):
            reader = reference()
            if reader is None or not reader.key_of.may_make(key):
                continue
            tags, is_same = None, False
            with suppress(Exception):  # a function of the user, with arguments that may not be meant for it
                theirs = by_name(reader.key_of, writer.bound(*call))
                is_same = reader.key_of(*theirs) == key
                tags = reader.tags_of(*theirs) if is_same and reader.tags_of else None
            if is_same or reader.key_of.fits(key, writer):
                yield StoreOptions(reader.rule, tags if reader.tags_of else [])

    def _of_namespaces(self, key: Hashable) -> Iterator[StoreOptions]:
        for name, rule in list(self._namespaces.items()):
            if key.startswith(f"{name}:") if isinstance(key, str) else isinstance(key, tuple) and key[:-1] == (name,):
                yield StoreOptions(rule, [])
