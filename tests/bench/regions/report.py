"""The manual's table and chart, from the JSON files of the section `regions`. Each cell is the median of the runs."""

from __future__ import annotations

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

_SETUPS = (names.RECIPE, names.REPLICAS, names.WRITE_THROUGH, names.CENTRAL, names.PLANTED, names.FULL_REPLICAS)
_SUMMARY = (
    *(names.MEAN, names.P99, names.FIRST_P99, names.WRITE, names.LOG_IN, names.QUERIES, names.BYTES),
    *(names.STALE_MS, names.STALE_LOADS, names.STALE_CHANGES),
)
_BARS = {OURS: "crdtcache", names.RECIPE: "with writes", names.REPLICAS: "Redis with read replicas"}
_BARS |= {names.CENTRAL: "one central Redis"}
_PANELS = {names.MEAN: "read", names.WRITE: "write, with its query", names.LOG_IN: "log-in"}
_STYLE = (
    "text{fill:#1f2328}rect{fill:#fff}.b0{fill:#0072b2}.b1{fill:#56b4e9}.b2{fill:#e69f00}.b3{fill:#8c959f}"
    "@media(prefers-color-scheme:dark){text{fill:#e6e9ed}rect{fill:#15181c}}"
)


def cells_of(runs: Iterable[Iterable[Figure]]) -> Cells:
    """The medians of the section's figures. Those of other sections are left out."""
    found: dict[str, dict[str, dict[int, float]]] = {}
    for run, figures in enumerate(runs):
        for figure in figures:
            if figure.peer in _SETUPS and figure.measured != names.RECIPE_MEAN:
                row = found.setdefault(figure.measured, {})
                row.setdefault(names.FULL if figure.peer == names.FULL_REPLICAS else OURS, {})[run] = figure.ours
                row.setdefault(figure.peer, {})[run] = figure.theirs
    return {measured: {name: median(each.values()) for name, each in row.items()} for measured, row in found.items()}


def summary(cells: Cells) -> Cells:
    """The rows and columns that the manual shows. The full cache becomes two rows."""
    shown = OURS, names.RECIPE, names.REPLICAS, names.WRITE_THROUGH, names.CENTRAL
    rows = {measured: {name: cells[measured][name] for name in shown} for measured in _SUMMARY}
    for measured in names.MEAN, names.P99:
        row = cells[measured]
        rows[f"{measured}, in a full cache"] = {OURS: row[names.FULL], names.REPLICAS: row[names.FULL_REPLICAS]}
    return rows


def rounded(value: float) -> str:
    """A figure with a decimal only if it is small."""
    return f"{value:.0f}" if value >= 20 or value == int(value) else f"{value:.1f}"


def table(cells: Cells) -> Iterator[str]:
    """The lines of a table in Markdown, with a column for each set-up."""
    setups = list(dict.fromkeys(name for row in cells.values() for name in row))
    yield f"\n| three regions; times in ms | {' | '.join(setups)} |\n|---|{'---|' * len(setups)}"
    for measured, row in cells.items():
        yield f"| {measured} | {' | '.join(rounded(row[name]) if name in row else '' for name in setups)} |"


def chart(cells: Cells) -> str:
    """An SVG of the mean latency in each region. All bars have one scale."""
    longest = max(cells[names.in_region(*row)][name] for row in product(_PANELS, names.REGIONS) for name in _BARS)
    parts = ['<rect width="900" height="330"/>']
    for number, (x, label) in enumerate(zip((110, 230, 360, 580), _BARS.values(), strict=True)):
        parts += [_bar(x, 12, 14, number), _text(x + 20, 24, label)]
    for row, region in enumerate(names.REGIONS):
        parts.append(_text(12, 108 + 84 * row, region, bold=True))
    parts.append(_text(12, 125, "(database)"))
    for panel, (measured, title) in enumerate(_PANELS.items()):
        x = 110 + 265 * panel
        parts.append(_text(x, 58, f"{title}: mean, ms", bold=True))
        for (row, region), (number, name) in product(enumerate(names.REGIONS), enumerate(_BARS)):
            ms, y = cells[names.in_region(measured, region)][name], 70 + 84 * row + 17 * number
            width = max(1, round(215 * ms / longest))
            parts += [_bar(x, y, width, number), _text(x + width + 5, y + 12, rounded(ms))]
    head = 'xmlns="http://www.w3.org/2000/svg" viewBox="0 0 900 330" font-family="system-ui,sans-serif" font-size="13"'
    label = "Mean latency of reads, writes and log-ins in three regions, on crdtcache and on Redis"
    return "\n".join([f'<svg {head} role="img" aria-label="{label}">', f"<style>{_STYLE}</style>", *parts, "</svg>\n"])


def _bar(x: int, y: int, width: int, number: int) -> str:
    return f'<rect class="b{number}" x="{x}" y="{y}" width="{width}" height="14"/>'


def _text(x: int, y: int, text: str, *, bold: bool = False) -> str:
    return f'<text x="{x}" y="{y}" font-weight="{600 if bold else 400}">{text}</text>'


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.bench.regions.report", description=__doc__)
    parser.add_argument("runs", nargs="+", type=Path, metavar="FILE", help="of `python -m tests.bench regions --json`")
    parser.add_argument("--chart", type=Path, metavar="FILE", help="write the chart of latency by region, as SVG")
    chosen = parser.parse_args()
    try:
        runs = [[Figure(**each) for each in json.loads(path.read_text())["figures"]] for path in chosen.runs]
    except (OSError, ValueError, KeyError, TypeError) as error:
        parser.error(f"not a file of `python -m tests.bench`: {error!r}")
    if not (cells := cells_of(runs)):
        parser.error("these runs do not have the section `regions`")
    print(*table(summary(cells)), sep="\n")
    if chosen.chart:
        chosen.chart.write_text(chart(cells))


if __name__ == "__main__":
    main()
