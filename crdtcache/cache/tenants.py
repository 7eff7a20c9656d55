r"""Keeps the keys and tags of tenants apart, by the name of the tenant at their end.

>>> acme = Tenants(lambda: "acme")
>>> acme.to_give(["prices"]), acme.to_invalidate(["prices"])
(['prices', 'prices\x1f#acme'], ['prices\x1f#acme'])

A tenant's value also has each tag in its plain form. So an invalidation outside any tenant reaches all tenants, even if
it comes from the command line or from a program that knows no tenants.
"""

import re
from collections.abc import Callable, Iterable
from contextvars import ContextVar
from typing import Final
from urllib.parse import quote
from uuid import UUID

from crdtcache.cache.tags import PREFIX, tag_keys
from crdtcache.core.entry import is_own_tag
from crdtcache.errors import ArgumentTypeError, ConfigError
from crdtcache.process.lost_variables import follow_dependencies, lost_values

MARK: Final = "\x1f#"
#: The tenant in a key or tag. Only a version may follow it.
_TENANT: Final = re.compile(r"\x1f#[^\x1f]*(?=(\x1f@-?[0-9]+)?\Z)")

read_for_tenant: Final[ContextVar[set[str] | None]] = ContextVar("crdtcache_read_for_tenant", default=None)
"""While the function of `tenant=` runs, the attributes that it reads of a watched request. Each key covers those."""


def without_tenant(text: str) -> str:
    """The key or tag `text` as it is outside any tenant."""
    return _TENANT.sub("", text) if MARK in text else text


class ExactTags(list[str]):
    """Tags that a value gets as they are, in any tenant."""


class Tenants:
    """Asks `current`, the `tenant=` of a node, whose keys and tags the caller means."""

    def __init__(self, current: Callable[[], object] | None = None) -> None:
        self.current = current
        if current is not None:
            follow_dependencies()

    def suffix(self, reads: set[str] | None = None) -> str:
        """The end of the current tenant's keys and tags; "" outside any. Raises what the user's function raises.

        `reads` gets the names of `read_for_tenant`.
        """
        if self.current is None:
            return ""
        with read_for_tenant.set(set() if reads is None else reads):
            name = self.current()
            for variable, value in lost_values():
                with variable.set(value):
                    if self.current() != name:
                        raise ConfigError(
                            f"a `def` dependency has chosen the tenant in {variable.name!r}, but FastAPI runs it in a "
                            "copy of the context, so all tenants would share their results; make it an `async def`"
                        )
        if name is None:
            return ""
        if not isinstance(name, str | int | UUID):
            raise ArgumentTypeError(
                f"tenant= has returned a {type(name).__name__}; return the tenant's id as text, a whole number or a "
                "UUID, or None outside any tenant"
            )
        return MARK + quote(str.__str__(name) if isinstance(name, str) else str(name), errors="surrogatepass")

    def to_invalidate[T: Iterable[str]](self, tags: T) -> T | list[str]:
        """The names by which the caller invalidates `tags`. Raises `KeyTypeError` for a tag that is no text."""
        if not (suffix := self.suffix()):
            return tags
        return [key.removeprefix(PREFIX) + ("" if _is_final(key) else suffix) for key in tag_keys(tags)]

    def to_give[T: Iterable[str]](self, tags: T) -> T | list[str]:
        """The tags that a value gets if the caller names `tags` for it."""
        if self.current is None or not tags or isinstance(tags, ExactTags):
            return tags
        plain = [key.removeprefix(PREFIX) for key in tag_keys(tags)]
        return list(dict.fromkeys([*plain, *self.to_invalidate(plain)]))


def _is_final(tag_key: str) -> bool:
    """Whether the cache has named this tag itself, as for the value that `put` passes on to `set`."""
    return is_own_tag(tag_key) or _TENANT.search(tag_key) is not None
