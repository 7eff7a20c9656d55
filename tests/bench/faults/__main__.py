"""Prints what each event costs the healthy hosts. The figures depend only on the code and the seed."""

import argparse
import math
from collections.abc import Iterable

from tests.bench.faults.costs import Costs, measure
from tests.bench.faults.events import EVENTS
from tests.bench.faults.fleet import SMALL, WHOLE
from tests.bench.faults.links import LINK_EVENTS, measure_link, percentile

_COLUMNS = (
    "event",
    "permissions loaded",
    "rows loaded",
    "log-in, p50",
    "all calls, p99",
    "log-outs",
    "warnings",
    "normal after",
)
_LINK_COLUMNS = ("event", "a delete arrives, p50", "p99", '`to="all"`, p50', "permissions loaded")


def _cells(costs: Costs) -> list[str]:
    normal_s = costs.normal_after_s()
    return [
        f"{costs.loads('roles'):.0f} %",
        f"{costs.loads('rows'):.0f} %",
        f"{costs.ms(50, 'log_in'):,.0f} ms",
        f"{costs.ms(99):,.0f} ms",
        str(costs.log_outs()),
        str(len(costs.warnings)),
        "not in the run" if math.isinf(normal_s) else f"{normal_s:.0f} s",
    ]


def _explain(costs: Costs) -> None:
    for request in costs.abnormal():
        took_ms = 1_000 * (request.ended - request.began)
        print(f"{request.began - costs.began:7.1f} s  {request.host}  {took_ms:.0f} ms  {request}")
    for warning in costs.warnings:
        print(f"{warning.time - costs.began:7.1f} s  {warning.process}  {warning.text}")


def _print_row(cells: Iterable[str]) -> None:
    print("|", " | ".join(cells), "|", flush=True)


def _print_head(columns: tuple[str, ...]) -> None:
    _print_row(columns)
    print("|---" * len(columns) + "|")


def _print_events(names: list[str], options: argparse.Namespace) -> None:
    _print_head(_COLUMNS)
    for name in names:
        event = EVENTS[name]
        costs = measure(event, SMALL if options.small else WHOLE, options.seed)
        _print_row([event.title, *_cells(costs)])
        if options.why:
            _explain(costs)


def _print_link_events(names: list[str], seed: int) -> None:
    _print_head(_LINK_COLUMNS)
    for name in names:
        event = LINK_EVENTS[name]
        deletes_ms, waits_ms, loads = measure_link(event, seed=seed)
        times_ms = percentile(deletes_ms, 50), percentile(deletes_ms, 99), percentile(waits_ms, 50)
        _print_row([event.title, *(f"{each:,.0f} ms" for each in times_ms), f"{loads:.0f} %"])


def main() -> None:
    known = [*EVENTS, *LINK_EVENTS]
    parser = argparse.ArgumentParser(prog="python -m tests.bench.faults", description=__doc__)
    parser.add_argument("events", nargs="*", help=f"some of {', '.join(known)}; by default all")
    parser.add_argument("--small", action="store_true", help="six hosts in two regions, as in the test")
    parser.add_argument("--why", action="store_true", help="also print each abnormal request and each warning")
    parser.add_argument("--seed", type=int, default=0)
    options = parser.parse_args()
    if unknown := [name for name in options.events if name not in known]:
        parser.error(f"there is no event {unknown[0]!r}: choose from {', '.join(known)}")
    chosen = options.events or known
    if names := [name for name in chosen if name in EVENTS]:
        _print_events(names, options)
    if link_names := [name for name in chosen if name in LINK_EVENTS]:
        if names:
            print()
        _print_link_events(link_names, options.seed)


if __name__ == "__main__":
    main()
