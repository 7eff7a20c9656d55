"""Keeps a dict from growing without limit."""


def remember[K, V](table: dict[K, V], key: K, value: V, most: int) -> None:
    """Store `value`. If `table` then has more than `most` keys, drop the one that was added first."""
    table[key] = value
    if len(table) > most:
        del table[next(iter(table))]
