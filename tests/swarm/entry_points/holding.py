"""What the holder of a lock reports."""

from typing import NamedTuple


class Held(NamedTuple):
    entered: float
    left: float
    owned: bool  # at the end of the block
    token: int | None = None
