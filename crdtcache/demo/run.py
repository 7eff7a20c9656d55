"""`crdtcache demo` from its options to its exit status: board, signals, logs, the JSON document.

Decision: with `--json`, stdout carries one JSON document and nothing else. The board goes to stderr, so it stays
visible while stdout is piped into another program.
"""

import json
import platform
import shutil
import signal
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import trio

from crdtcache import __version__
from crdtcache.demo.board import Board
from crdtcache.demo.conductor import Conductor
from crdtcache.demo.measurements import totals
from crdtcache.demo.processes import ChildGone
from crdtcache.demo.scenario import MIN_SECONDS, Geography
from crdtcache.demo.verdict import Finding, decide
from crdtcache.demo.workload import standard_modules
from crdtcache.errors import ConfigError

_SIGNALS = (signal.SIGINT, signal.SIGTERM)


@dataclass(frozen=True, slots=True)
class DemoOptions:
    """The options of the command line."""

    world: Geography
    seconds: float
    json: bool = False
    keep_logs: bool = False

    def __post_init__(self) -> None:
        if not MIN_SECONDS <= self.seconds <= 3_600:
            raise ConfigError(f"{self.seconds:g} seconds: between {MIN_SECONDS:g} and 3600")


def run(options: DemoOptions) -> int:
    """Run the demo. Returns the exit status: 0 if every check holds, 1 if not, 128 + the signal that ended it."""
    modules = list(standard_modules())
    logs = Path(tempfile.mkdtemp(prefix="crdtcache-demo-"))
    board = Board.on(sys.stderr if options.json else sys.stdout)
    conductor = Conductor(options.world, options.seconds, board, logs, modules)
    keep = True
    try:
        signum = trio.run(_until_done_or_signalled, conductor)
        if signum is not None:
            keep = options.keep_logs
            board.close()
            sys.stderr.write("interrupted; every process has ended\n")
            return 128 + signum
        conductor.refresh()
        checks = decide(conductor.facts)
        ok = all(check.ok for check in checks)
        board.end(conductor.view, checks)
        if options.json:
            sys.stdout.write(json.dumps(document(options, conductor, checks), indent=2) + "\n")
            sys.stdout.flush()
        keep = options.keep_logs or not ok
        return 0 if ok else 1
    except ExceptionGroup as group:
        if group.split((ChildGone, BrokenPipeError))[1] is not None:
            raise  # any other error is a bug of the demo, so show its traceback
        first = _first(group)
        if isinstance(first, BrokenPipeError):
            keep = options.keep_logs
            raise first from None  # the output pipe was closed, as by `| head`
        board.close()
        sys.stderr.write(f"\nthe demo stopped: {first}\n")
        return 1
    finally:
        board.close()
        if keep:
            sys.stderr.write(f"logs of the processes: {logs}\n")
        else:
            shutil.rmtree(logs, ignore_errors=True)


async def _until_done_or_signalled(conductor: Conductor) -> int | None:
    """Run the script. Returns the signal that interrupted it, or None. All children have ended by then."""
    caught: int | None = None

    async def listen(scope: trio.CancelScope) -> None:
        nonlocal caught
        caught = await anext(aiter(signals))
        scope.cancel()

    with trio.open_signal_receiver(*_SIGNALS) as signals:
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(listen, nursery.cancel_scope)
                await conductor.run()
                nursery.cancel_scope.cancel()
        except* ChildGone:
            # After a signal, the children's pipes are closed, so a command that fails then is no error.
            if caught is None:
                raise
    return caught


def document(options: DemoOptions, conductor: Conductor, checks: list[Finding]) -> dict[str, Any]:
    """The run as one JSON document: the verdict, each check with its figures, and the measurements."""
    view = conductor.view
    total = totals(view.services)
    return {
        "ok": all(check.ok for check in checks),
        "checks": {check.name: {"ok": check.ok, "text": check.text, **check.figures} for check in checks},
        "traffic": {**total._asdict(), "hit_ratio": total.hit_ratio},
        "write_to_visible_ms": [each._asdict() for each in view.deliveries],
        "services": [
            {"name": each.name, "region": each.region, "keys": each.keys, "digest": each.digest, **each.counts}
            for each in view.services
        ],
        "relay": view.relay,
        "news": view.news,
        "seconds": round(view.seconds, 3),
        "seed": options.world.seed,
        "crdtcache": __version__,
        "python": platform.python_version(),
    }


def _first(group: BaseException) -> BaseException:
    while isinstance(group, BaseExceptionGroup):
        group = group.exceptions[0]
    return group
