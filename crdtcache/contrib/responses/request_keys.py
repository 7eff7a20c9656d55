"""Says which requests share a page: those that agree in all that the route could learn a user from.

Decision: by default the key holds all headers except a few. A header that this list lacks costs hits. With a list of
the headers that matter, such as Cookie and Authorization, one that it lacked would show a page to the wrong user.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Collection, Iterable
from typing import Final, NamedTuple

from crdtcache.errors import ConfigError, EncodeError
from crdtcache.loading.keys.call_keys import item_for
from crdtcache.values.format import encode_tree
from crdtcache.values.registry import learning_classes

#: The headers that steer caches, the transport and tracing.
_NEUTRAL: Final = frozenset(
    {
        *("if-none-match", "if-modified-since", "cache-control", "pragma"),
        *("connection", "keep-alive", "accept-encoding", "priority"),
        *("traceparent", "tracestate", "sentry-trace", "x-amzn-trace-id", "x-cloud-trace-context", "cf-ray"),
        *("x-request-id", "x-request-start", "x-correlation-id"),
    }
)
_HEADER_NAME: Final = re.compile(r"[\w.-]+", re.ASCII)


class RequestKey(NamedTuple):
    """All of a request that its page may depend on."""

    #: The method, the host and the rest of the URL.
    target: tuple[object, ...]
    headers: list[tuple[str, str]]
    arguments: list[tuple[str, object]]
    #: The content of the session. One that is kept on the server can change its user under the same cookie.
    session: str

    def digest(self, tags: Iterable[str] = ()) -> str:
        """Text that is equal on all hosts, and that shows no credential."""
        return digest_of(ascii((*self, *sorted(map(str, tags)))).encode())


class Vary:
    """The headers that tell the pages of one route apart. Without `names`, that is nearly all."""

    def __init__(self, names: Collection[str] | None) -> None:
        if names is not None and not _are_header_names(names):
            raise ConfigError(f"vary={names!r}: a list of header names, such as ['Accept-Language']")
        self.is_default = names is None
        self.names = sorted({name.lower() for name in names or ()})

    def holds(self, name: str) -> bool:
        """Whether the header with this lower-case name is part of the key."""
        return name not in _NEUTRAL if self.is_default else name in self.names

    def select(self, headers: Iterable[tuple[str, str]]) -> list[tuple[str, str]]:
        """Those of `headers` that are part of the key. Only the values of one name keep their order."""
        return sorted([header for header in headers if self.holds(header[0])], key=lambda header: header[0])


def _are_header_names(names: object) -> bool:
    if isinstance(names, str) or not isinstance(names, Collection):
        return False
    return all(isinstance(name, str) and _HEADER_NAME.fullmatch(name) for name in names)


def argument_item(argument: object) -> object:
    """What stands for `argument` in a key. Raises `EncodeError`."""
    try:
        return item_for(argument, encode_tree)
    except EncodeError:
        with learning_classes():  # no annotation names the class in `user=Depends(current_user)`
            return item_for(argument, encode_tree)


def digest_of(content: bytes) -> str:
    """A digest for which a visitor can find no second content."""
    return hashlib.blake2b(content, digest_size=20).hexdigest()
