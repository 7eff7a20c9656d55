"""The live board: one block of aligned lines, redrawn in place. Without a terminal: plain lines.

Decision: plain ANSI codes and no alternate screen, so the last board stays in the scrollback with the verdict below
it. Lines are cut to the terminal's width before colour is added, and the block to its height. A line that wraps or
scrolls would break the next redraw.
"""

import os
import shutil
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TextIO

from crdtcache.admin.inspect_key import time_text
from crdtcache.demo.measurements import ServiceFigures, WriteDelay, totals
from crdtcache.demo.scenario import PHASES
from crdtcache.demo.verdict import Finding

_BOLD, _DIM, _RED, _GREEN, _YELLOW, _CYAN = (f"\x1b[{code}m" for code in (1, 2, 31, 32, 33, 36))
_END = "\x1b[0m"
_STATE = {"running": _GREEN, "cut off": _YELLOW, "killed": _RED, "starting": _DIM}
_SERVICE_HEAD = (
    f"{'service':<10}{'pid':>8}{'req/s':>8}{'hits':>8}{'shared':>8}{'saved':>10}{'keys':>7}{'peers':>7}"
    f"  {'digest':<17} state"
)
_LEGEND = "shared: hits on a result of another process   saved: time that hits did not spend on analysis"
_NEWS_LINES, _FEW_NEWS = 7, 3
_PLAIN_EVERY = 5.0  # seconds between the summary lines of a run without a terminal


@dataclass
class BoardData:
    """The data on the board; the conductor keeps it up to date."""

    seconds: float = 0.0
    limit: float = 0.0
    phase: str = PHASES[0]
    services: list[ServiceFigures] = field(default_factory=list)
    deliveries: list[WriteDelay] = field(default_factory=list)
    relay: dict[str, int] = field(default_factory=dict)
    news: list[str] = field(default_factory=list)


def render(view: BoardData, width: int = 100, height: int = 50, *, colour: bool = False) -> list[str]:
    """The lines of the block: at most `width` wide and `height` many. Empty lines go first if there is no room."""
    regions = list(dict.fromkeys(each.region for each in view.services))
    clock = f"{view.seconds:5.1f} / {view.limit:.0f} s"
    title = f"crdtcache demo   {len(regions)} regions, {len(view.services)} processes"
    gap = ("", "")
    rows = [
        (f"{title}{clock:>{max(1, min(width, 96) - len(title))}}", _BOLD),
        gap,
        (_phase_line(view.phase), _CYAN),
        gap,
        (_SERVICE_HEAD, _DIM),
        *((_service_line(each), _STATE.get(each.state, "")) for each in view.services),
        (_total_line(view.services), _BOLD),
        (_LEGEND, _DIM),
        gap,
        *((line, "" if n else _DIM) for n, line in enumerate(matrix_lines(view.deliveries))),
        gap,
        (_relay_line(view.relay), _DIM),
        gap,
    ]
    if len(rows) + _FEW_NEWS > height:
        rows = [row for row in rows if row != gap]
    room = min(_NEWS_LINES, max(1, height - len(rows)))
    rows = [*rows[: height - room], *((line, "") for line in view.news[-room:])]
    return [_paint(text[:width].rstrip(), style if colour else "") for text, style in rows]


def matrix_lines(deliveries: list[WriteDelay]) -> list[str]:
    """The table of replication delays: a row for each writer's region, and a column for each reader's."""
    regions = list(dict.fromkeys(each.source for each in deliveries))
    lines = ["write to visible, ms:  p50 / p99  (one-way delay of the relay)"]
    if not regions:
        return lines
    lines.append("".join(["from    to ", *(f"{region:^24}" for region in regions)]).rstrip())
    for source in regions:
        cells = [_cell(each) for each in deliveries if each.source == source]
        lines.append(f"{source:<11}{''.join(cells)}".rstrip())
    return lines


def verdict_lines(checks: list[Finding], *, colour: bool = False) -> list[str]:
    """The verdict, one aligned line per check and one for all."""
    lines = [_paint("verdict", _BOLD if colour else "")]
    for check in checks:
        verdict, style = ("ok", _GREEN) if check.ok else ("FAILED", _RED)
        lines.append(f"  {_paint(f'{verdict:<7}', style if colour else '')} {check.name:<10} {check.text}")
    failed = [check.name for check in checks if not check.ok]
    text = f"  does not hold: {', '.join(failed)}" if failed else "  everything holds"
    lines.append(_paint(text, (_RED if failed else _GREEN) if colour else ""))
    return lines


class Board:
    """Writes to `out`: redraws in place if `live`, else adds plain lines."""

    def __init__(self, out: TextIO, *, live: bool, colour: bool) -> None:
        self._out = out
        self._live = live
        self._colour = colour
        self._drawn = 0
        self._printed = 0
        self._next_plain = 0.0
        if live:
            self._write("\x1b[?25l")

    @classmethod
    def on(cls, out: TextIO) -> Board:
        """A live board if `out` is a terminal that knows ANSI codes, coloured unless NO_COLOR is set."""
        live = out.isatty() and os.environ.get("TERM", "") not in {"", "dumb"}
        return cls(out, live=live, colour=live and not os.environ.get("NO_COLOR"))

    def show(self, view: BoardData) -> None:
        """Redraw the board, or print the news since the last call."""
        if self._live:
            self._redraw(view)
            return
        for line in view.news[self._printed :]:
            self._write(line + "\n")
        self._printed = len(view.news)
        # Only these phases have requests. Summaries in the others would only show entries that expire.
        if view.phase in PHASES[1 : PHASES.index("quiet")] and view.seconds >= self._next_plain:
            self._next_plain = view.seconds - view.seconds % _PLAIN_EVERY + _PLAIN_EVERY
            self._write(_plain_line(view) + "\n")

    def end(self, view: BoardData, checks: list[Finding]) -> None:
        """The last board and the verdict below it."""
        self.show(view)
        lines = [] if self._live else ["", *matrix_lines(view.deliveries), _relay_line(view.relay)]
        self._write("\n".join([*lines, "", *verdict_lines(checks, colour=self._colour)]) + "\n")

    def close(self) -> None:
        """Show the terminal's cursor again, which the live board hides."""
        if self._live:
            self._live = False
            self._write("\x1b[?25h")

    def _redraw(self, view: BoardData) -> None:
        columns, height = _size(self._out)
        lines = render(view, columns - 1, height - 1, colour=self._colour)
        lines += [""] * (min(self._drawn, height - 1) - len(lines))
        up = f"\x1b[{self._drawn}A" if self._drawn else ""
        self._write(up + "\r" + "".join(f"{line}\x1b[K\n" for line in lines))
        self._drawn = len(lines)

    def _write(self, text: str) -> None:
        self._out.write(text)
        self._out.flush()


def _size(out: TextIO) -> tuple[int, int]:
    """(columns, lines) of the terminal behind `out`, which is stderr if stdout carries JSON."""
    with suppress(OSError, ValueError):
        size = os.get_terminal_size(out.fileno())
        if size.columns and size.lines:
            return size.columns, size.lines
    return shutil.get_terminal_size()


def _paint(text: str, style: str) -> str:
    return f"{style}{text}{_END}" if style and text else text


def _phase_line(phase: str) -> str:
    return "  ".join(f"[{each.upper()}]" if each == phase else f" {each} " for each in PHASES)


def _service_line(each: ServiceFigures) -> str:
    counts, pid, digest = each.counts, str(each.pid or "-"), each.digest or "-"
    return (
        f"{each.name:<10}{pid:>8}{each.rate:>8.1f}{_share(counts, 'hits'):>8}{_share(counts, 'shared'):>8}"
        f"{time_text(counts.get('saved_us', 0) // 1000):>10}{each.keys:>7}{each.peers:>7}  {digest:<17} {each.state}"
    )


def _total_line(services: list[ServiceFigures]) -> str:
    total, rate = totals(services), sum(each.rate for each in services)
    counts = total._asdict()
    return (
        f"{'all':<10}{'':>8}{rate:>8.1f}{_share(counts, 'hits'):>8}{_share(counts, 'shared'):>8}"
        f"{time_text(round(total.saved_ms)):>10}{'':>7}{'':>7}  {_digests_printed(services)}"
    )


def _plain_line(view: BoardData) -> str:
    total, rate = totals(view.services), sum(each.rate for each in view.services)
    counts = total._asdict()
    return (
        f"{view.seconds:6.1f} s  {rate:.0f} requests/s, {_share(counts, 'hits')} hits, "
        f"{_share(counts, 'shared')} on results of other processes, {time_text(round(total.saved_ms))} saved, "
        f"{_digests_printed(view.services)}"
    )


def _digests_printed(services: list[ServiceFigures]) -> str:
    digests = [each.digest for each in services if each.digest]
    if len(set(digests)) > 1:
        return f"{len(set(digests))} different digests, writes are on their way"
    if len(digests) < len(services):
        return f"{len(digests)} of {len(services)} have reported"
    return f"all {len(digests)} digests equal"


def _share(counts: dict[str, int], name: str) -> str:
    requests = counts.get("requests", 0)
    return f"{100 * counts.get(name, 0) / requests:.1f}%" if requests else "-"


def _cell(each: WriteDelay) -> str:
    if each.p50 is None or each.p99 is None:
        return f"{'-':>7} / {'-':<6} ({each.one_way_ms:g})".ljust(24)
    return f"{each.p50:>7.1f} / {each.p99:<6.1f} ({each.one_way_ms:g})".ljust(24)


def _relay_line(counts: dict[str, int]) -> str:
    def count(name: str) -> int:
        return counts.get(name, 0)

    return (
        f"relay: {count('open')} open, {count('relayed_bytes') / 1000:.0f} kB carried, "
        f"{count('reset')} reset, {count('refused')} refused, {count('dropped_bytes')} bytes in flight dropped"
    )
