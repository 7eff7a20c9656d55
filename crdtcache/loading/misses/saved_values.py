"""Decides whether a cached function may serve a value that it did not compute, which `put` or `writes` has saved.

Such a value lacks the tags that a run would have inherited or added, so their invalidation does not reach it. Only a
run shows whether there are any.
"""

from enum import Enum, auto


class Trust(Enum):
    """For how long a cached function serves a value that `put` or `writes` has saved, which may lack some tags."""

    #: No run is known, so the value may depend on any tag (`tags.ANY`).
    UNTIL_ANY_INVALIDATION = auto()
    #: The known runs have learned no tags.
    ALWAYS = auto()
    #: A run has inherited or added tags.
    NEVER = auto()
