"""Tables and a chart, from the JSON files of `regions` and `pages`. Each cell is the median of the runs."""

import argparse
import json
from collections.abc import Iterable, Iterator
from itertools import product
from pathlib import Path
from statistics import median

from tests.bench.measure import OURS, Figure
from tests.bench.regions import names

Cells = dict[str, dict[str, float]]
"""The figures by what was measured, and then by set-up."""

_SHOP = (OURS, names.RECIPE, names.REPLICAS, names.WRITE_THROUGH, names.CENTRAL)
_PAGES = (OURS, names.NO_DISK, names.TUNED, names.REPLICAS, names.STOCK)
_SETUPS = (*_SHOP, *_PAGES, names.PLANTED)
_PAGES_SUMMARY = (names.PAGE, names.PAGE_P99, names.CHANGE, names.LOADS, names.CPU)
_SUMMARY = (
    *(names.MEAN, names.P99, names.FIRST_P99, names.WRITE, names.LOG_IN, names.QUERIES, names.BYTES),
    *(names.STALE_MS, names.STALE_LOADS, names.STALE_CHANGES),
)
_LABELS = ("crdtcache", "crdtcache without a disk", "Redis replicas, tuned", "Redis replicas", "Django's RedisCache")
_TITLES = ("eu, beside the database", "us", "ap")
_STYLE = (
    "text{fill:#1f2328}rect{fill:#fff}.b0{fill:#0072b2}.b1{fill:#56b4e9}.b2{fill:#e69f00}"
    ".b3{fill:#d55e00}.b4{fill:#8c959f}"
    "@media(prefers-color-scheme:dark){text{fill:#e6e9ed}rect{fill:#15181c}}"
)


def cells_of(runs: Iterable[Iterable[Figure]]) -> Cells:
    """The medians of the section's figures. Those of other sections are left out."""
    found: dict[str, dict[str, dict[int, float]]] = {}
    for run, figures in enumerate(runs):
        for figure in figures:
            if figure.peer in _SETUPS and figure.measured != names.RECIPE_MEAN:
                row = found.setdefault(figure.measured, {})
                row.setdefault(OURS, {})[run] = figure.ours
                row.setdefault(figure.peer, {})[run] = figure.theirs
    return {measured: {name: median(each.values()) for name, each in row.items()} for measured, row in found.items()}


def summaries(cells: Cells) -> Iterator[Cells]:
    """The rows and columns that the manual shows, for each section that has run."""
    for rows, setups in (_PAGES_SUMMARY, _PAGES), (_SUMMARY, _SHOP):
        if rows[0] in cells:
            yield {measured: {name: cells[measured][name] for name in setups} for measured in rows}


def rounded(value: float) -> str:
    """A figure with a decimal only if it is small."""
    return f"{value:,.0f}" if value >= 20 or value == int(value) else f"{value:.1f}"


def table(cells: Cells) -> Iterator[str]:
    """The lines of a table in Markdown, with a column for each set-up."""
    setups = list(dict.fromkeys(name for row in cells.values() for name in row))
    yield f"\n| three regions; times in ms | {' | '.join(setups)} |\n|---|{'---|' * len(setups)}"
    for measured, row in cells.items():
        yield f"| {measured} | {' | '.join(rounded(row[name]) if name in row else '' for name in setups)} |"


def chart(cells: Cells) -> str:
    """An SVG of the mean time of a page in each region. All bars have one scale."""
    rows = [cells[names.in_region(names.PAGE, region)] for region in names.REGIONS]
    longest = max(row[name] for row, name in product(rows, _PAGES))
    label = "Mean time of a Django page with a full cache, in ms"
    parts = ['<rect width="720" height="175"/>', _text(12, 22, label, bold=True)]
    parts += [_text(12, 74 + 21 * number, text) for number, text in enumerate(_LABELS)]
    for x, title, row in zip((185, 355, 510), _TITLES, rows, strict=True):
        parts.append(_text(x, 50, title))
        for number, name in enumerate(_PAGES):
            y = 62 + 21 * number
            width = max(1, round(160 * row[name] / longest))
            parts += [_bar(x, y, width, number), _text(x + width + 5, y + 12, rounded(row[name]))]
    head = 'xmlns="http://www.w3.org/2000/svg" viewBox="0 0 720 175" font-family="system-ui,sans-serif" font-size="13"'
    return "\n".join([f'<svg {head} role="img" aria-label="{label}">', f"<style>{_STYLE}</style>", *parts, "</svg>\n"])


def _bar(x: int, y: int, width: int, number: int) -> str:
    return f'<rect class="b{number}" x="{x}" y="{y}" width="{width}" height="14"/>'


def _text(x: int, y: int, text: str, *, bold: bool = False) -> str:
    return f'<text x="{x}" y="{y}" font-weight="{600 if bold else 400}">{text}</text>'


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.bench.regions.report", description=__doc__)
    parser.add_argument("runs", nargs="+", type=Path, metavar="FILE", help="of `python -m tests.bench regions --json`")
    parser.add_argument("--chart", type=Path, metavar="FILE", help="write the chart of `pages`, as SVG")
    chosen = parser.parse_args()
    try:
        runs = [[Figure(**each) for each in json.loads(path.read_text())["figures"]] for path in chosen.runs]
    except (OSError, ValueError, KeyError, TypeError) as error:
        parser.error(f"not a file of `python -m tests.bench`: {error!r}")
    if not (cells := cells_of(runs)):
        parser.error("these runs have neither the section `regions` nor `pages`")
    if chosen.chart and names.PAGE not in cells:
        parser.error("the chart needs a run of the section `pages`")
    for summary in summaries(cells):
        print(*table(summary), sep="\n")
    if chosen.chart:
        chosen.chart.write_text(chart(cells))


if __name__ == "__main__":
    main()
