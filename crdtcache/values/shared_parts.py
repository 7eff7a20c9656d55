"""Walks the containers and records of a value, to find a part that it holds twice, or to copy only such data."""

from __future__ import annotations

import copy
import enum
import functools
import gc
from collections import Counter, OrderedDict, defaultdict, deque
from types import SimpleNamespace
from typing import Any, Final, TypeVar, cast

from crdtcache.values.libraries import is_mapped
from crdtcache.values.records import is_record

T = TypeVar("T")

_CONTAINERS: Final = (dict, list, tuple, set, frozenset, Counter, OrderedDict, defaultdict, deque, SimpleNamespace)


@functools.lru_cache(maxsize=512)
def _is_data(kind: Any) -> bool:
    return kind in _CONTAINERS or (is_record(kind) and not issubclass(kind, enum.Enum) and not is_mapped(kind))


def has_shared_part(value: object) -> bool:
    """Whether `value` holds one mutable container or record twice. It must have an end, as one that was packed has.

    >>> line = {"count": 1}
    >>> has_shared_part([line, (line,)]), has_shared_part([line, dict(line)])
    (True, False)
    """
    data: list[Any] = [value] if _is_data(cast("type", type(value))) else []
    mutable: list[object] = []
    while parts := gc.get_referents(*data):
        kinds = set(filter(_is_data, set(map(type, parts))))
        data = [part for part in parts if type(part) in kinds] if kinds else []
        mutable += [part for part in data if part.__hash__ is None]
    return len(set(map(id, mutable))) < len(mutable)


def copy_of_data(value: T) -> T:
    """A deep copy of the containers and records in `value`. It shares all other objects, such as a connection."""
    shared: dict[int, object] = {}
    entered: set[int] = set()
    parts: list[Any] = [value]
    while parts:
        shared |= {id(part): part for part in parts if not _is_data(cast("type", type(part)))}
        data = {id(part): part for part in parts if id(part) not in shared and id(part) not in entered}
        entered.update(data)
        parts = gc.get_referents(*data.values())
    return copy.deepcopy(value, shared)
