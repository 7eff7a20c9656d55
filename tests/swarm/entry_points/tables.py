"""The work of a bulk job, for any cache that has `set` and `set_many`."""

from collections import Counter
from time import sleep

_BATCH = 200
_PAUSE_S = 0.02
_SAMPLED = 7  # every seventh row


def keys(table, rows):
    return [f"{table}:{number}" for number in range(rows)]


def store(cache, table, rows, edition, size, how):
    row = str(edition).ljust(size)
    names = keys(table, rows)
    if how == "one":
        for name in names:
            cache.set(name, row)
        return
    for first in range(0, rows, _BATCH):
        cache.set_many(dict.fromkeys(names[first : first + _BATCH], row))
        if how == "paced":
            sleep(_PAUSE_S)


def editions(read, table, rows):
    """How many rows of a sample have each edition."""
    found = map(read, keys(table, rows)[::-_SAMPLED])
    return dict(Counter(row and int(row.strip()) for row in found))
