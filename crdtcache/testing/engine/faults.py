"""The links that a fault strikes, as pairs of the numbers of machines."""

from collections.abc import Iterable

Pairs = tuple[tuple[int, int], ...]


def between(left: Iterable[int], right: Iterable[int]) -> Pairs:
    """Every pair with one end on each side."""
    other = list(right)
    return tuple((min(a, b), max(a, b)) for a in left for b in other if a != b)
