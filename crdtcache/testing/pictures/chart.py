"""What the pictures of a run have in common: the colours of values, legends, and labels that fit."""

from collections.abc import Iterable
from unicodedata import east_asian_width

from crdtcache.testing.pictures.svg import LEFT, Drawing, printable

VALUE_COLOURS = ("c4", "c2", "c3", "c0", "c6")
"""The classes of a key's values, in the order in which they were written."""

_LETTER = 8  # px

TOP = 40
"""px above the first row of a picture."""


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
