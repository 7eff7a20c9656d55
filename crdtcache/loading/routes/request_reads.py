"""Notices when a cached route reads the query, headers or body of its request, which the key of its page may lack.

Neither Starlette nor Flask reports such reads. Watching the parsing would not do, since middleware may have parsed
those parts before the route runs. So on a cache miss, the class of the request object is swapped for a subclass that
counts the reads of its attributes. The same is done to any request while the hooks before its route run.
"""

import functools
import sys
import traceback
from collections import Counter
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Final

from crdtcache.cache.running import inside
from crdtcache.cache.tenants import read_for_tenant

ALL_HEADERS: Final = "*"
"""Stands for the name of a header if code has read them in another way than by name."""

ALL_ATTRIBUTES: Final = "__dict__"
"""Stands for the name of an attribute if code has read them through `vars`."""

_READS: Final = "_crdtcache_reads"

#: The request or headers in which this thread is looking up one name. That lookup may use all of the object's data, as
#: a cached property or a search does, which is no read of all. The reads of other threads still count meanwhile.
#: It is set in the two steps of `context_variables.assigned`, without that call, which would slow each page's hit.
_searched: Final[ContextVar[object]] = ContextVar("crdtcache_searched", default=None)


def reads_of(request: Any) -> Counter[str]:
    """How often each attribute of `request` was read since the first call of this function for it."""
    return _counts_of(request, _counting)


def header_reads_of(headers: Any) -> Counter[str]:
    """A live count of how often each name in a request's `headers` was read, since the first call for that object.

    It shows whether a cached page depends on a header that its key lacks.
    """
    return _counts_of(headers, _counting_headers)


def stop_counting(*targets: Any) -> None:
    """Stop counting the reads of these requests or headers, by giving them their original, faster classes back."""
    for target in targets:
        if _READS in vars(type(target)):
            object.__setattr__(target, "__class__", type(target).__base__)
            del uncounted_vars(target)[_READS]


def uncounted_vars(target: object) -> dict[str, Any]:
    """The `__dict__` of `target`, such as a request, read so that it does not count as a use by the cached view."""
    attributes: dict[str, Any] = object.__getattribute__(target, "__dict__")
    return attributes


def _counts_of(target: Any, subclass_of: Callable[[type], type]) -> Counter[str]:
    attributes = uncounted_vars(target)
    if _READS not in attributes:
        attributes[_READS] = Counter()
        object.__setattr__(target, "__class__", subclass_of(type(target)))
    reads: Counter[str] = attributes[_READS]
    return reads


def _exempts_log() -> bool:
    """Whether it is the `logging` module that is reading the web request, because a cached function writes a log line.

    A cached function that reads the request may return a result that is right for only one visitor. A read for the log
    does not affect the result, so it is ignored. Flask's own log handler reads the request for each line, and so does a
    filter that adds the request's id.
    """
    runs = inside.get()
    if not (runs and runs[-1].visitor):
        return False
    for frame, _ in traceback.walk_stack(sys._getframe()):  # noqa: SLF001
        module = frame.f_globals.get("__name__")
        if module == "logging":
            return True
        if module == type(runs[-1]).__module__:  # the run began here, perhaps in a filter
            break
    return False


@functools.lru_cache(maxsize=64)
def _counting(kind: Any) -> type:
    def by_name(method: str, *, is_read: bool) -> Callable[..., Any]:
        def access(request: object, name: str, *value: object, **named: object) -> Any:
            reads = uncounted_vars(request).get(_READS)
            if reads is None:
                return getattr(kind, method)(request, name, *value, **named)
            is_read_of_all = name == ALL_ATTRIBUTES and _searched.get() is not request
            if is_read and (is_read_of_all or not name.startswith("__")):
                if (of_tenant := read_for_tenant.get()) is not None:
                    of_tenant.add(name)
                elif not _exempts_log():
                    reads[name] += 1
            with _searched.set(_searched.get()):
                _searched.set(request)
                return getattr(kind, method)(request, name, *value, **named)

        return access

    methods = {"__getattribute__": by_name("__getattribute__", is_read=True)}
    methods["__setattr__"] = by_name("__setattr__", is_read=False)
    if hasattr(kind, "setdefault"):  # Flask's `g` also gives its attributes as a dict does
        methods |= {name: by_name(name, is_read=True) for name in ("get", "pop", "setdefault", "__contains__")}
    return type(kind.__name__, (kind,), {**methods, "__slots__": (), _READS: None})


@functools.lru_cache(maxsize=64)
def _counting_headers(kind: Any) -> type:
    def by_name(method: str) -> Callable[..., Any]:
        def read(headers: object, key: Any, *args: Any, **kwargs: Any) -> Any:
            reads = vars(headers).get(_READS, Counter())
            reads[str(key).lower().replace("_", "-")] += 1
            with _searched.set(_searched.get()):
                _searched.set(headers)
                return getattr(kind, method)(headers, key, *args, **kwargs)

        return read

    def attribute(headers: object, name: str) -> Any:
        # The object's own data is the source of all headers, whichever method has asked for it.
        own = kind.__getattribute__(headers, "__dict__")
        if name in own and _READS in own and _searched.get() is not headers:
            own[_READS][ALL_HEADERS] += 1
        return kind.__getattribute__(headers, name)

    methods = {name: by_name(name) for name in ("__getitem__", "__contains__", "get", "getlist")}
    return type(kind.__name__, (kind,), {**methods, "__getattribute__": attribute, "__slots__": (), _READS: None})
