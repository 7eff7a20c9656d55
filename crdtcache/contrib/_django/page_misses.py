"""Makes the page that Django's `cache_page` stores a fill (`loading.fills`), even if it was never looked up.

`cache_page` first looks up the list of the headers that the page varies by. If that misses, it renders the page at
once, and then stores the list and the page in this order. So the miss of the list stands for both.
"""

from typing import Final

from crdtcache.process import noted_misses

PAGES: Final = "views.decorators.cache."
_OF_THE_LIST: Final = object()


def share_miss(node: object, key: str, own: str) -> None:
    """Call this before the `set` of a `key` that begins with `PAGES`. `own` is that key in `node`."""
    notes = noted_misses.notes_of(node)
    if key.startswith(f"{PAGES}cache_header."):
        notes[_OF_THE_LIST] = notes.get(own)
    elif (note := notes.pop(_OF_THE_LIST, None)) is not None:
        notes.setdefault(own, note)
