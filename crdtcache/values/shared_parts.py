"""Finds out whether a value holds one object twice. MessagePack writes a tree, and would make two objects of it."""

from __future__ import annotations

import enum
import functools
import gc
from collections import Counter, OrderedDict, defaultdict, deque
from types import SimpleNamespace
from typing import Final

from crdtcache.values.libraries import is_mapped
from crdtcache.values.records import is_record

_CONTAINERS: Final = (dict, list, tuple, set, frozenset, Counter, OrderedDict, defaultdict, deque, SimpleNamespace)


@functools.lru_cache(maxsize=512)
def _is_data(kind: type) -> bool:
    return kind in _CONTAINERS or (is_record(kind) and not issubclass(kind, enum.Enum) and not is_mapped(kind))


def has_shared_part(value: object) -> bool:
    """Whether `value` holds one mutable container or record twice. It must have an end, as one that was packed has.

    >>> line = {"count": 1}
    >>> has_shared_part([line, (line,)]), has_shared_part([line, dict(line)])
    (True, False)
    """
    data = [value] if _is_data(value.__class__) else []
    mutable: list[object] = []
    while parts := gc.get_referents(*data):
        kinds = set(filter(_is_data, set(map(type, parts))))
        data = [part for part in parts if type(part) in kinds] if kinds else []
        mutable += [part for part in data if part.__hash__ is None]
    return len(set(map(id, mutable))) < len(mutable)
