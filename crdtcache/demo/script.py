"""The timetable of the demo: its phases, the seconds that each one gets, and how long the conductor waits.

The phases share the seconds that are left after the processes have started, so `--seconds` covers the start too.
A phase that waits for an event (convergence, a process that returns) ends after its share or with that event,
whichever is later. On a busy machine the run takes longer.

Decision: time never decides the verdict. The conductor stops waiting only when a healthy cluster would have
finished long ago, and measures how slow the machine is at that moment: see `patience`.
"""

from __future__ import annotations

from typing import NamedTuple

__all__ = [
    "DEFAULT_SECONDS",
    "MIN_SECONDS",
    "PHASES",
    "Slots",
    "patience",
    "slots",
]

DEFAULT_SECONDS = 55.0
MIN_SECONDS = 15.0
"""The shortest run that can be asked for, in seconds."""

PHASES = ("start", "work", "cut", "heal", "kill", "back", "quiet", "slow", "fill", "deploy")

_SHARES = (0.2, 0.18, 0.1, 0.04, 0.1, 0.04, 0.1, 0.11, 0.13)


class Slots(NamedTuple):
    """Seconds per phase, in the order of `PHASES` after "start"."""

    work: float
    cut: float
    heal: float
    kill: float
    back: float
    quiet: float
    slow: float
    fill: float
    deploy: float


def slots(left: float) -> Slots:
    """Divide the `left` seconds. The last second is kept for the end: final states, closing, exit."""
    left = max(left - 1.0, 8.0)
    return Slots(*(share * left for share in _SHARES))


def patience(bare_start: float) -> float:
    """How many seconds to wait for anything, on a machine where a bare Python process takes `bare_start` seconds.

    An idle machine starts one in about 0.02 s. There the slowest step of the script, a service that starts and
    fetches all keys, takes about one second: 50 times as long. The factor leaves room for 20 times that.

    >>> patience(0.02), patience(0.5)
    (30.0, 500.0)
    """
    return max(30.0, 1_000 * bare_start)
