"""Notices when a cached route reads the query, headers or body of its request, which its key may lack.

Neither Starlette nor Flask reports them, and a hook may have parsed those parts before the route runs. So the request
of a miss becomes an object of a subclass that counts. The requests of hits stay as they are.
"""

from __future__ import annotations

import functools
from collections import Counter
from typing import Any, Final

PARTS: Final = (
    *("method", "url", "full_path", "args", "query_params", "query_string"),
    *("json", "get_json", "form", "files", "values", "data", "get_data", "body", "stream"),
    *("session", "user", "auth", "authorization", "cookies", "client", "remote_addr", "access_route"),
    *("accept_languages", "accept_mimetypes", "accept_encodings", "user_agent", "headers"),
)
"""The attributes, in either framework, that differ between requests for one path."""

_READS: Final = "_crdtcache_reads"


def reads_of(request: Any) -> Counter[str]:
    """How often each of the `PARTS` of `request` was read since the first call of this function for it."""
    if _READS not in vars(request):
        kind: type = type(request)
        vars(request)[_READS] = Counter()
        request.__class__ = _counting(kind)
    reads: Counter[str] = vars(request)[_READS]
    return reads


@functools.lru_cache(maxsize=64)
def _counting(kind: Any) -> type:
    def read(request: object, name: str) -> Any:
        if name in PARTS and _READS in vars(request):
            vars(request)[_READS][name] += 1
        return kind.__getattribute__(request, name)

    return type(kind.__name__, (kind,), {"__getattribute__": read, "__slots__": ()})
