"""Reads the thread switch interval beside running nodes, which shorten it while they move frames."""

import sys

from tests.waiting import eventually

_LONGEST_SENTINEL_S = 0.000_105


def usual_switch_interval() -> float:
    """The interval between two turns of a node. AssertionError if it stays short."""
    return eventually(lambda: (seconds := sys.getswitchinterval()) > _LONGEST_SENTINEL_S and seconds)
