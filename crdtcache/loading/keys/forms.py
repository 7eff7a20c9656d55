"""Records in a cached value its stale time and its databases, so that no reader has to guess them.

The stale time is how long the value may be served after it has stopped being fresh. Both facts, called its form, are in
the name of the value's first tag, which nothing invalidates:

    __own__form:<digest of the function and its tags>:<ms of stale time>:<digest of the databases>

The stale time is a duration, and no point in time, because `touch` moves the expiry but cannot change the value. A
value of `get_or_set` or a namespace belongs to no function, so the first digest is empty. Its reader normally expects
no tag at all. So such a value begins with a constant tag, `HAS_FACTS`, which says that the facts are in the next one.

Decision: a tag, and no header in the value. A hit compares the first tag anyway, and only a value with another one than
its reader expects needs a closer look. A value without stale time or database has no such facts, and costs no more.
"""

import functools
import re
from typing import Final, NamedTuple

from crdtcache.cache.tags import PREFIX
from crdtcache.core.entry import IMPLICIT_TAG
from crdtcache.values.tag_envelope import TagVersions

FORM: Final = f"{IMPLICIT_TAG.removeprefix(PREFIX)}form:"
HAS_FACTS: Final = f"{FORM}:"

_HAS_FACTS_KEY: Final = PREFIX + HAS_FACTS
_WITH_FACTS: Final = re.compile(f"{PREFIX}{FORM}[0-9a-f]*:([0-9]+):([0-9a-f]*)")


class Form(NamedTuple):
    """Two facts about a cached value: for how long it may be served after it is no longer fresh, and from which
    databases it was computed. Its writer stores them in the name of a hidden tag, so that no reader has to guess.
    """

    #: For how long before its expiry the value is stale.
    stale_ms: int = 0
    #: The databases that it was read from (`schemas.Databases`), or "" if they are unknown.
    databases: str = ""

    def tags(self, digest: str = "") -> list[str]:
        """The names of the hidden tags that tell the readers of a cached value for how long it may be served stale, and
        from which databases it was computed. The list is empty if neither is known.

        Both facts are written into the name as text. It ends in `:60000:` for a stale time of a minute and no known
        database. If the value is the result of a cached function, the name also has `digest`, that function's hash.
        """
        if not any(self):
            return []
        facts = f"{FORM}{digest}:{self.stale_ms}:{self.databases}"
        return [facts] if digest else [HAS_FACTS, facts]


def form_of(tag_versions: TagVersions, stale_ms: int = 0) -> Form:
    """Read two facts that a cached value carries in a hidden tag at the start of its `tag_versions`: for how long it
    may be served after it is no longer fresh, and from which databases it was computed.

    If it has no such tag, that time is taken to be `stale_ms`, and the databases are unknown.
    """
    for key, _, _ in tag_versions[:2]:
        if key.__class__ is not str:
            break
        if key != _HAS_FACTS_KEY:
            return _form_in(key) or Form(stale_ms)
    return Form(stale_ms)


@functools.lru_cache(maxsize=1_024)
def _form_in(key: str) -> Form | None:
    facts = _WITH_FACTS.fullmatch(key)
    return None if facts is None else Form(int(facts[1]), facts[2])


def without_forms(tag_versions: TagVersions) -> TagVersions:
    """`tag_versions` without the hidden tags that only describe a value: for how long it may be served stale, and from
    which databases it was computed.

    A cached function inherits the tags of the values that it reads, but these facts are not true of its own result.
    """
    return tuple(each for each in tag_versions if not (isinstance(each[0], str) and each[0].startswith(PREFIX + FORM)))
