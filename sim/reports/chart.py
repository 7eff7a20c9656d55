"""The common parts of all pictures of a run: time axis, shaded cuts, lines at heals, marks for writes, labels.

Decision: all pictures of a whole run have the same time axis and margins. So they can be read together.
"""

from __future__ import annotations

from collections.abc import Iterable

from crdtcache.testing.engine.timeline import MS, SECOND
from sim.checks.oracle import Write
from sim.engine.plan import Plan
from sim.reports.record import Recording
from sim.reports.svg import COLOURS, LEFT, RIGHT, WIDTH, Drawing

__all__ = ["TOP", "Axis", "heals", "in_words", "legend", "mark", "named", "seconds", "shade", "short", "verticals"]

TOP = 40
"""px above the first row of a picture."""


class Axis:
    """Time from left to right: `start` and `end` in ns."""

    def __init__(self, start: int, end: int, right: int = RIGHT) -> None:
        self.start = start
        self.end = max(end, start + 1)
        self.left, self.right = LEFT, WIDTH - right

    def x(self, at: float) -> float:
        """The position of an instant. Instants outside the axis are at the margin."""
        part = (at - self.start) / (self.end - self.start)
        return self.left + min(max(part, 0.0), 1.0) * (self.right - self.left)

    def draw(self, drawing: Drawing, top: float, bottom: float) -> None:
        """The grid and the seconds below it."""
        span = (self.end - self.start) / SECOND
        step = next(s * 10**p for p in range(-4, 9) for s in (1, 2, 5) if span / (s * 10**p) <= 10)
        digits = max(0, 3 if step < 0.01 else 2 if step < 0.1 else 1 if step < 1 else 0)
        tick = round(-(-self.start / SECOND // step))
        while tick * step <= self.end / SECOND + 1e-9:
            x = self.x(tick * step * SECOND)
            drawing.line(x, top, x, bottom, "grid")
            drawing.text(x, bottom + 16, f"{tick * step:.{digits}f} s", "soft mid")
            tick += 1


def mark(drawing: Drawing, axis: Axis, write: Write, y: float, radius: float, css: str, tip: str = "") -> None:
    """A write: a dot, or a cross for a delete. The class `lost` makes it hollow."""
    x, colour = axis.x(write.at), write.node % COLOURS
    tip = tip or in_words(write)
    if write.removal:
        drawing.cross(x, y, radius, f"l{colour} thick {css}", tip)
    elif css == "lost":
        drawing.dot(x, y, radius, f"paper l{colour} thick", tip)
    else:
        drawing.dot(x, y, radius, f"c{colour} {css}", tip)


def named(write: Write) -> str:
    """The value of a write, or "delete"."""
    return "delete" if write.removal else short(write.value, 8)


def in_words(write: Write) -> str:
    """A write in words: its value, its node and its time."""
    return f"{named(write)} of n{write.node} at {seconds(write.at)}"


def shade(drawing: Drawing, axis: Axis, plan: Plan, top: float, bottom: float) -> None:
    """The cuts."""
    for fault in plan.faults:
        begin, end = fault.start_ms * MS, fault.end_ms * MS
        if fault.kind == "cut" and end > axis.start and begin < axis.end:
            drawing.rect(axis.x(begin), top, axis.x(end) - axis.x(begin), bottom - top, "shade")


def verticals(drawing: Drawing, axis: Axis, recording: Recording, top: float, bottom: float) -> None:
    """The heals, and the violation."""
    heals(drawing, axis, recording.result.plan, top, bottom)
    found = recording.result.violation
    if found is not None and axis.start <= found.now <= axis.end:
        x = axis.x(found.now)
        drawing.line(x, top, x, bottom, "badline", str(found))
        drawing.text(x, top - 5, found.invariant, "mid bad")


def heals(drawing: Drawing, axis: Axis, plan: Plan, top: float, bottom: float) -> None:
    """A line at the end of each cut, or only of the last one if there are many."""
    ends = sorted({f.end_ms for f in plan.faults if f.kind == "cut"})
    for at in ends if len(ends) <= 4 else ends[-1:]:
        if axis.start <= at * MS <= axis.end:
            x = axis.x(at * MS)
            drawing.line(x, top, x, bottom, "heal", f"heal, {seconds(at * MS)}")
            drawing.text(x, top - 5, "heal", "mid soft")


def legend(drawing: Drawing, items: Iterable[tuple[str, str]], y: float) -> None:
    """Labels with their symbols in a row: (class, label). `rule` has a ring, filled classes have dots, others lines."""
    x = float(LEFT)
    for css, name in items:
        dot = css.startswith("c") or css == "rule"
        before = 16 if dot else 22
        if dot:
            drawing.dot(x + 6, y, 5, css)
        else:
            drawing.line(x, y, x + 16, y, css)
        drawing.text(x + before, y + 4, name)
        x += before + 7 * len(name) + 22


def seconds(at: int) -> str:
    """An instant, to the ms."""
    return f"{at / SECOND:.3f} s"


def short(text: str, most: int) -> str:
    """The text, shortened to `most` characters."""
    return text if len(text) <= most else text[: most - 3] + "..."
