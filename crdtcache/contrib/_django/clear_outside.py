"""Clears all of a cache except some namespaces, as Django's default alias does beside the alias of the sessions.

The protocol can clear everything, or one prefix. So each prefix that is in use is cleared with one write, and keys
without a prefix are deleted. A clear of `FENCE` stops the running loads, whatever their keys are
(`LoaderApi.excluded`). The replicas end the entries that were still on their way (`core.map.excluding_clears`).

Decision: no new kind of clear. Nodes of earlier releases would ignore it, and keep serving the values.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable
from typing import Any, Final

from crdtcache import Node
from crdtcache.cache.special_tag_versions import SHARED
from crdtcache.contrib._shared.internals import Internals
from crdtcache.core.entry import key_bytes
from crdtcache.core.map.excluding_clears import excluding_name
from crdtcache.core.map.internal_keys import TAG, cleared_namespace_of, named, namespace_clear_key
from crdtcache.core.wire.regional import key_region, plain_key_of
from crdtcache.loading.loader_api import FENCE
from crdtcache.tuning import LONGEST_KEY

__all__: list[str] = []

#: The entries of tags stay, because values in the excluded namespaces depend on them.
_OF_TAGS: Final = (TAG.removesuffix(":"), SHARED)
#: A clear costs more than a delete. So of keys such as "42:cart", which have a prefix each, the rest is deleted.
_MOST_CLEARS: Final = 1_000
_LONGEST_NAME: Final = 64  # characters, as for the option NAMESPACE


def clear_outside(node: Node[Any, Any], excluded: Collection[str], own_key: str) -> None:
    """Remove all keys outside the `excluded` namespaces, on every node. `own_key` is any key that the caller makes.

    The prefixes of that key and of the cached functions are cleared even if this node has none of their keys, because
    some may be on their way.
    """
    internals = Internals(node)
    internals.clear_below(*_for_late_entries(excluded), FENCE)
    kept = {*excluded, *_OF_TAGS, FENCE}
    counts = _counted_prefixes(internals.entry_keys())
    kept.update(name for name in counts if name.partition(":")[0] in excluded)  # as of the key ("sessions:eu", 42)
    expected = map(_prefix_of, [own_key, *internals.declared_prefixes()])
    common = (name for name, _ in counts.most_common(_MOST_CLEARS))
    cleared = [name for name in dict.fromkeys([*expected, *common]) if name and name not in kept]
    internals.clear_below(*cleared)
    done = {*kept, *cleared}
    if not done.issuperset(counts):
        node.delete_many([key for key in internals.known_keys("") if _prefix_of(key) not in done])


def _for_late_entries(excluded: Collection[str]) -> list[str]:
    """The name whose clear ends the entries that are on their way, unless it is too long for a key."""
    name = excluding_name({*excluded, *_OF_TAGS})
    return [name] if len(key_bytes(namespace_clear_key(name))) <= LONGEST_KEY else []


def _counted_prefixes(keys: Iterable[Any]) -> Counter[str]:
    """The number of keys for each prefix. Texts are cut at their first colon here, which saves a call for each."""
    heads = Counter(key[: key.find(":", 1) + 1] if key.__class__ is str else key for key in keys)
    counts: Counter[str] = Counter()
    for head, count in heads.items():
        counts[_prefix_of(head)] += count
    return counts


def _prefix_of(key: Any) -> str:
    """The shortest name whose clear removes `key`, or "" if there is none.

    >>> [_prefix_of(key) for key in ("user:42:cart", ":1:page", ("user", 42), "flag")]
    ['user', ':1', 'user', '']
    """
    if key.__class__ is str:
        end = key.find(":", 1)
        return key[:end] if 0 < end <= _LONGEST_NAME else ""
    if key.__class__ is not tuple:
        return ""
    if cleared_namespace_of(key) is not None:
        return FENCE  # the record of an earlier clear, which stays
    if key_region(key) is not None:
        return _prefix_of(plain_key_of(key))
    if (counter := named(key)) is not key:
        return _prefix_of(counter)
    if len(key) == 2 and key[0].__class__ is str and key[1].__class__ is not str and len(key[0]) <= _LONGEST_NAME:
        return str(key[0])
    return ""
