"""The marks that loads give to their results, beside those of the tags that users name."""

from __future__ import annotations

from typing import Final

from crdtcache.core.entry import Entry, Key
from crdtcache.core.map.internal_keys import TAG, is_tag
from crdtcache.values.tag_envelope import Marks, marks_in

PROVISIONAL: Final = TAG + "__provisional__"
"""The tag of a result that expires early, because one of its parts was loaded within a `source_lag`.

Nothing invalidates it. It tells a function that uses the result, in any process, to take over the expiry.
"""

SHARED: Final = "__marks__"
"""The key in a mark that stands for a whole list of marks (`loading.misses.shared_marks`)."""

NO_LIST: Final = (SHARED, 0, 0)
"""A shared mark that is never valid. Each stored list begins with it, so that lookups do not show the list."""


def is_shared(mark: tuple[Key, int, int]) -> bool:
    """Whether `mark` is a shared mark. Such a mark has the stamp 0, and the hash of its list in place of an origin."""
    return not mark[1] and mark[0] == SHARED


def list_key(mark: tuple[Key, int, int]) -> str:
    """The key of the entry that has the list of the shared `mark`."""
    return f"{SHARED}:{mark[2]:x}"


def listed_in(entry: Entry | None) -> Marks:
    """The marks that a shared mark stands for, read from the `entry` that lists them; none if that entry is lost."""
    return marks_in(entry)[1:]


def with_learned(own: Marks, learned: Marks) -> Marks:
    """The marks of a result that has its `own` tags, and has inherited or added the `learned` ones.

    One learned mark appears twice. That tells a writer in any program that the tags follow from the data. Unlike a
    new field or tag, a repeated mark changes nothing for lookups and for earlier releases.
    """
    further = [mark for mark in dict.fromkeys(learned) if mark not in own]
    tags = [mark for mark in further if is_tag(mark[0]) and mark[0] != PROVISIONAL]
    return (*dict.fromkeys(own), *further, *tags[:1])


def without_learned(marks: Marks) -> Marks:
    """Undo `with_learned`: return only the marks of the declared tags.

    The last mark repeats the first learned one, and so shows where to cut. This works only if all learned marks belong
    to ordinary tags.
    """
    return marks[: marks.index(marks[-1])] if marks and marks[-1] in marks[:-1] else marks


def has_learned(marks: Marks) -> bool:
    """Whether the run that stored a value with `marks` has inherited or added tags."""
    return len(set(marks)) < len(marks) or any(map(is_shared, marks))
