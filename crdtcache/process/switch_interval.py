"""Sets Python's thread switch interval, which all nodes of a process share. The shortest request applies."""

from __future__ import annotations

import sys
from typing import NamedTuple


class _Request(NamedTuple):
    """The interval that one node wants."""

    seconds: float
    original_s: float  # the interval before any node changed it, which the last `release` restores


_requests: dict[object, _Request] = {}


def request(owner: object, seconds: float) -> None:
    """Set the thread switch interval to `seconds` until `release`, unless another node wants a shorter one."""
    current_s, others = sys.getswitchinterval(), list(_requests.values())
    _requests[owner] = _Request(seconds, others[0].original_s if others else current_s)
    sys.setswitchinterval(min(_requests.values()).seconds)


def release(owner: object) -> None:
    """End the request of `owner`, if it has one. The last one restores the original interval."""
    if (own := _requests.pop(owner, None)) is not None:
        sys.setswitchinterval(min([each.seconds for each in list(_requests.values())], default=own.original_s))
