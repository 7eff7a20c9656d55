"""Prints what each event costs the healthy hosts. The figures depend only on the code and the seed."""

from __future__ import annotations

import argparse
import math

from tests.bench.faults.costs import Costs, measure
from tests.bench.faults.events import EVENTS
from tests.bench.faults.fleet import SMALL, WHOLE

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


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.bench.faults", description=__doc__)
    parser.add_argument("events", nargs="*", help=f"some of {', '.join(EVENTS)}; by default all")
    parser.add_argument("--small", action="store_true", help="six hosts in two regions, as in the test")
    parser.add_argument("--why", action="store_true", help="also print each abnormal request and each warning")
    parser.add_argument("--seed", type=int, default=0)
    options = parser.parse_args()
    if unknown := [name for name in options.events if name not in EVENTS]:
        parser.error(f"there is no event {unknown[0]!r}: choose from {', '.join(EVENTS)}")
    print("|", " | ".join(_COLUMNS), "|")
    print("|---" * len(_COLUMNS) + "|")
    for name in options.events or EVENTS:
        event = EVENTS[name]
        costs = measure(event, SMALL if options.small else WHOLE, options.seed)
        print("|", " | ".join([event.title, *_cells(costs)]), "|", flush=True)
        if options.why:
            _explain(costs)


if __name__ == "__main__":
    main()
