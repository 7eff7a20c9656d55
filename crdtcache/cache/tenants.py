r"""Keeps tenants apart: this is the one place that adds the caller's tenant to keys and tags.

>>> acme = Tenants(lambda: "acme")
>>> acme.key("cart"), acme.shared.key("cart")
('\x1f#acme:cart', 'cart')

A tenant's key is text that begins with its prefix. So a tenant is a namespace, which one write clears, and which the
index of prefixes lists. A shared key is stored as it is without `tenant=`.

A value gets a second tag for each one that the caller names, such as "prices":

==================  ===============  ==============  =========================================
the tag             a value of acme  a shared value  is invalidated
==================  ===============  ==============  =========================================
prices              has it           has it          outside any tenant, and by `cache.shared`
\x1f#acme:prices    has it                           inside acme
prices\x1f#!                         has it          inside each tenant
==================  ===============  ==============  =========================================

So an invalidation from the command line, or from a program that knows no tenants, reaches all tenants.

Decision: a tenant's lookup never falls back to a shared value. That would need a rule for each call.
"""

import re
from ast import literal_eval
from collections.abc import Callable, Iterable
from contextlib import suppress
from contextvars import ContextVar, copy_context
from functools import lru_cache
from typing import Any, Final
from urllib.parse import quote, unquote
from uuid import UUID

from crdtcache.cache.running import inside
from crdtcache.cache.tags import PREFIX, tag_keys
from crdtcache.context_variables import assigned
from crdtcache.core.entry import is_implicit_tag, is_key, key_bytes
from crdtcache.core.map.internal_keys import TENANT, tenant_prefix
from crdtcache.core.wire.regional import key_region, plain_key_of, regional_key
from crdtcache.errors import ArgumentTypeError, ConfigError
from crdtcache.logger import log
from crdtcache.process.callers import caller
from crdtcache.process.lost_variables import follow_dependencies, lost_values
from crdtcache.values.subclasses import plain_key

MARK: Final = TENANT
ANY_TENANT: Final = f"{MARK}*"
"""The end of a tag that sessions have in each tenant. No tenant has this suffix, because names are quoted."""
_OF_SHARED: Final = f"{MARK}!"  # no tenant has this suffix, because names are quoted
_LITERAL: Final = "\x1f="  # the `repr` of a key that is no text follows
_ESCAPED: Final = "\x1f=="  # stands for `_LITERAL` in a key that is text
_NAMES: Final = (str, int, UUID)
_MOST_CHARACTERS: Final = 150  # of a quoted name. A long key keeps its first 200 bytes, which must name the tenant.
#: The tenant at the end of a tag. Only a version may follow it.
_TENANT: Final = re.compile(r"\x1f#[^\x1f]*(?=(\x1f@-?[0-9]+)?\Z)")

read_for_tenant: Final[ContextVar[set[str] | None]] = ContextVar("crdtcache_read_for_tenant", default=None)
"""While the function of `tenant=` runs, the attributes that it reads of a watched request. Each key covers those."""

invalidating: Final = ContextVar("crdtcache_invalidating", default=False)
"""True while an invalidation makes its keys. Outside any tenant it gets the shared ones, which reach all tenants."""

_literal: Final = lru_cache(maxsize=256)(literal_eval)


def in_tenant(prefix: str, key: Any) -> Any:
    r"""The key under which the tenant with this `prefix` stores `key`. With "", it is `key` itself.

    >>> in_tenant("\x1f#acme:", "user:ada"), in_tenant("\x1f#acme:", ("user", 42))
    ('\x1f#acme:user:ada', '\x1f#acme:user:\x1f=42')

    A key that is the tenant's already stays as it is. Raises `KeyTypeError` for what is no key.
    """
    if not prefix:
        return key
    if key.__class__ is str:
        return key if key.startswith(prefix) else prefix + key.replace(_LITERAL, _ESCAPED)
    if (region := key_region(key)) is not None:
        return regional_key(region, in_tenant(prefix, plain_key_of(key)))
    plain = key if is_key(key) else plain_key(key)
    if plain.__class__ is str:
        return in_tenant(prefix, plain)
    key_bytes(plain)
    name = plain[0] if plain.__class__ is tuple and len(plain) == 2 else None
    if name.__class__ is str and "\x1f" not in name and plain[1].__class__ is not str:
        return f"{prefix}{name}:{_LITERAL}{plain[1]!r}"
    return f"{prefix}{_LITERAL}{plain!r}"


def split_tenant(stored: Any) -> tuple[str, Any]:
    r"""Split a stored key into the prefix of its tenant and the key as that tenant knows it. A shared key gets "".

    >>> split_tenant("\x1f#acme:user:\x1f=42"), split_tenant("flag")
    (('\x1f#acme:', ('user', 42)), ('', 'flag'))
    """
    if stored.__class__ is str and MARK not in stored:  # as most keys are
        return "", stored
    if (region := key_region(stored)) is not None:
        prefix, key = split_tenant(plain_key_of(stored))
        return prefix, regional_key(region, key) if prefix else stored
    if not isinstance(stored, str) or not (prefix := tenant_prefix(stored)):
        return "", stored
    text = stored[len(prefix) :]
    name, is_literal, literal = text.partition(_LITERAL)
    if is_literal and not literal.startswith("="):
        with suppress(ValueError, SyntaxError):  # a long key was shortened
            return prefix, (name[:-1], _literal(literal)) if name else _literal(literal)
    return prefix, text.replace(_ESCAPED, _LITERAL)


def without_tenant(text: Any) -> Any:
    """The stored key or tag `text` with the part that names its tenant removed, if it has one."""
    prefix, key = split_tenant(text)
    return _TENANT.sub("", text) if not prefix and isinstance(text, str) and MARK in text else key


def tenant_named(prefix: str) -> str | None:
    """The name of the tenant with this `prefix`, as text. None for ""."""
    return unquote(prefix[len(MARK) : -1], errors="surrogatepass") if prefix else None


@lru_cache(maxsize=1_024, typed=True)
def prefix_of(name: str | int | UUID) -> str:
    """The beginning of each key of the tenant `name`. Raises `ConfigError` if that name is too long."""
    quoted = quote(str.__str__(name) if isinstance(name, str) else str(name), errors="surrogatepass")
    if len(quoted) > _MOST_CHARACTERS:
        raise ConfigError(
            f"tenant= has returned a name of {len(quoted)} characters, as a URL would spell it; return an id of up to "
            f"{_MOST_CHARACTERS}, or None outside any tenant"
        )
    return f"{MARK}{quoted}:"


class ExactTags(list[str]):
    """A list of tags that are stored exactly as given, without the caller's tenant being added to them."""


class Tenants:
    """Adds the caller's tenant to keys and tags. It learns that tenant from `current`, the function given as `tenant=`.

    The attribute `shared` is its counterpart for `cache.shared`, which has the keys that all tenants have in common.
    """

    def __init__(self, current: Callable[[], object] | None = None, *, is_shared: bool = False) -> None:
        self.current: Callable[[], object] | None = None
        self.is_shared = is_shared
        self.shared: Tenants = self if is_shared else Tenants(is_shared=True)
        self._has_warned = False
        if current is not None:
            self.follow(current)

    def follow(self, current: Callable[[], object]) -> None:
        """From now on, call the function `current` to learn which tenant each caller belongs to."""
        self.current = self.shared.current = current
        follow_dependencies()

    def suffix(self, reads: set[str] | None = None) -> str:
        """The text that is appended to a tag to tie it to the caller's tenant; "" outside any tenant.

        It calls the user's `tenant=` function, and raises what that raises. The attributes of the web request that this
        function reads are added to `reads`.
        """
        return self._asked(reads)[:-1]

    def _asked(self, reads: set[str] | None = None) -> str:
        """The prefix of the current tenant; "" outside any."""
        if self.current is None or self.is_shared:
            return ""
        with assigned(read_for_tenant, set() if reads is None else reads):
            name = self.current()
            for variable, value in lost_values():
                trial = copy_context()  # `assigned` needs a default, which the user's variable may lack
                trial.run(variable.set, value)
                if trial.run(self.current) != name:
                    raise ConfigError(
                        f"a `def` dependency has chosen the tenant in {variable.name!r}, but FastAPI runs it in a "
                        "copy of the context, so all tenants would share their results; make it an `async def`"
                    )
        if name is None:
            return ""
        if not isinstance(name, _NAMES):
            raise ArgumentTypeError(
                f"tenant= has returned a {type(name).__name__}; return the tenant's id as text, a whole number or a "
                "UUID, or None outside any tenant"
            )
        return prefix_of(name)

    def prefix(self) -> str:
        """The beginning of the caller's keys; "" for shared ones. Raises `ConfigError` if the caller has no tenant."""
        prefix = self._asked()
        if prefix:
            if inside.get() and not invalidating.get():
                _refuse_in_shared_function()
        elif not (self.current is None or self.is_shared or invalidating.get()):
            raise ConfigError(
                "this cache has tenant=, and the caller is outside any tenant: choose the tenant before this call, or "
                "use cache.shared for what all tenants have in common"
            )
        return prefix

    def concerned(self) -> str | None:
        """Which keys a call that spans many keys may see, such as an event subscription by `cache.on`.

        Inside a tenant, the result is that tenant's key prefix. Through `cache.shared` it is "", for the keys that all
        tenants have in common. Outside any tenant it is None, for all keys, whereas `prefix` would raise.
        """
        return "" if self.is_shared else self._asked() or None

    def key(self, key: Any) -> Any:
        """The key under which the caller's tenant stores `key`.

        If the cache has `tenant=` and the caller is outside any tenant, this raises `ConfigError`. Two kinds of call
        are allowed there, and get the key that all tenants share: those through `cache.shared`, and invalidations.
        """
        prefix = self.prefix()
        return in_tenant(prefix, key) if prefix or self.current is None else _shared_key(key)

    def adapter_key(self, key: Any) -> Any:
        """The key under which the caller's tenant stores `key`, for a call through an adapter such as Django's backend.

        Outside any tenant it gives a key that all tenants share, and logs that once. It does not raise then, because a
        third-party package cannot choose a tenant.
        """
        if prefix := self._asked():
            if inside.get():
                _refuse_in_shared_function()
            return in_tenant(prefix, key)
        if self.current is None:
            return key
        if not (self.is_shared or self._has_warned):
            self._has_warned = True
            log.warning(
                "%s uses the cache outside any tenant, and so gets the keys that all tenants share; choose the tenant "
                "before that call, or give that adapter cache.shared (logged once)",
                caller(),
            )
        return _shared_key(key)

    def to_invalidate[T: Iterable[str]](self, tags: T) -> T | list[str]:
        """The stored tags to invalidate when the caller names `tags`. Raises `KeyTypeError` for a tag that is no text.

        Outside any tenant, they are `tags` themselves, which reach the values of all tenants. Inside a tenant, "prices"
        becomes the forms of that tag that this tenant's values and the shared values carry. So other tenants keep their
        own values.
        """
        if not (prefix := self._asked()):
            return tags
        return _in_forms(tags, prefix, *_forms_of(prefix), ("", _OF_SHARED))

    def to_give[T: Iterable[str]](self, tags: T) -> T | list[str]:
        """The tags to store with a value for which the caller names `tags`. Each is stored both as it is and with the
        caller's tenant added. So "prices" can be invalidated for this tenant alone, or for all tenants at once.

        A value that all tenants share has no tenant to add. It gets "prices", and a form of that tag which means
        "shared". Any tenant that invalidates "prices" invalidates this form too.
        """
        if self.current is None or not tags or isinstance(tags, ExactTags):
            return tags
        prefix = self._asked()
        return _in_forms(tags, prefix, ("", ""), *(_forms_of(prefix) if prefix else [("", _OF_SHARED)]))


def _forms_of(prefix: str) -> list[tuple[str, str]]:
    """The ways to tie a tag to the tenant with this key `prefix`, each as the texts to put before and after the tag."""
    # Only for a rolling upgrade with 0.15.0: the second form.
    return [(prefix, ""), ("", prefix[:-1])]


def _in_forms(tags: Iterable[str], prefix: str, *forms: tuple[str, str]) -> list[str]:
    names = [(key.removeprefix(PREFIX), _is_final(key, prefix)) for key in tag_keys(tags)]
    spelled = (name if is_final else before + name + after for before, after in forms for name, is_final in names)
    return list(dict.fromkeys(spelled))


def _shared_key(key: Any) -> Any:
    """The stored form of a `key` that all tenants share. The characters that begin a tenant's prefix are escaped in it,
    so that a crafted key cannot reach a tenant's entry.
    """
    return key.replace(MARK, "\x1f%23") if isinstance(key, str) and MARK in key else key


def _refuse_in_shared_function() -> None:
    for run in inside.get():
        if not run.ended and run.cache.converter.tenants.is_shared:
            raise ConfigError(
                f"{run.name or 'a function'} of cache.shared uses the keys of a tenant, but all tenants would get its "
                "result: use cache.shared for this call too, or declare the function on the cache itself"
            )


def _is_final(tag_key: str, prefix: str) -> bool:
    """Whether the tag `tag_key` must be stored as it is, without the caller's tenant being added to it.

    That holds for the cache's hidden tags, and for a tag that has its tenant already, as when `put` passes it on to
    `set`. `prefix` is that of the caller's tenant. A tag that seems to name a different tenant still gets the caller's,
    because a visitor may have supplied that text.
    """
    if is_implicit_tag(tag_key) or tag_key.startswith(PREFIX + (prefix or MARK)):
        return True
    mark = _TENANT.search(tag_key)
    return mark is not None and (not prefix or mark[0] in (prefix[:-1], _OF_SHARED))
