"""The common parts of all pictures of a run: time axis, shaded cuts, lines at heals, labels. Times are in ns.

Decision: all pictures of a whole run have the same time axis and margins. So they can be read together.
"""

from collections.abc import Iterable
from unicodedata import east_asian_width

from crdtcache.testing.engine.timeline import SECOND
from crdtcache.testing.pictures.svg import LEFT, RIGHT, WIDTH, Drawing, printable

__all__ = ["TOP", "VALUE_COLOURS", "Axis", "fitted", "heals", "legend", "seconds", "shade", "short", "width_of"]

VALUE_COLOURS = ("c4", "c2", "c3", "c0", "c6")
"""The classes of a key's values, in the order in which they were written."""

_LETTER = 8  # px

TOP = 40
"""px above the first row of a picture."""


class Axis:
    """Time from left to right: `start` and `end` in ns."""

    def __init__(self, start: int, end: int, right: int = RIGHT) -> None:
        self.start = start
        self.end = max(end, start + 1)
        self.left = LEFT
        self.right = WIDTH - right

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


def shade(drawing: Drawing, axis: Axis, cuts: Iterable[tuple[int, int]], top: float, bottom: float) -> None:
    """The cuts, each from its start to its end."""
    for start, end in cuts:
        if end > axis.start and start < axis.end:
            drawing.rect(axis.x(start), top, axis.x(end) - axis.x(start), bottom - top, "shade")


def heals(drawing: Drawing, axis: Axis, cuts: Iterable[tuple[int, int]], top: float, bottom: float) -> None:
    """A line at the end of each cut, or only of the last one if there are many."""
    ends = sorted({end for _, end in cuts})
    for at in ends if len(ends) <= 4 else ends[-1:]:
        if axis.start <= at <= axis.end:
            x = axis.x(at)
            drawing.line(x, top, x, bottom, "heal", f"heal, {seconds(at)}")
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


def width_of(text: str) -> float:
    """An estimate of the text's width in px. The viewer chooses the font."""
    capitals = sum(letter.isupper() for letter in text)
    wide = sum(east_asian_width(letter) in ("W", "F") for letter in text)
    return _LETTER * (len(text) + capitals / 4 + wide)


def fitted(text: str, width: int) -> str:
    """The text as it is drawn, in at most `width` px. It loses its middle, because a result or an id comes last."""
    shown = whole = printable(text)
    kept = width // _LETTER // 2
    while kept and width_of(shown) > width:
        shown = f"{whole[:kept]}...{whole[-kept:]}"
        kept -= 1
    return shown
