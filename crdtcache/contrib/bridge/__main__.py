"""`python -m crdtcache.contrib.bridge`: copies a site's keys between Redis and crdtcache, and prints statistics."""

from __future__ import annotations

import argparse
import os
import sys
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import Final

from crdtcache import ConfigError, CrdtCacheError
from crdtcache.contrib.bridge import copying
from crdtcache.contrib.bridge.both import Both

# The width of the progress bar, in characters.
_BAR: Final = 30


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command, and return its exit status."""
    options = _parser().parse_args(arguments)
    try:
        with _bridges(options) as caches:
            if not caches:
                raise ConfigError("no cache of this site is a bridge")  # noqa: TRY301
            if options.command == "report":
                report(caches, reset=options.reset)
                return 0
            return copy(caches, back=options.back)
    except Exception as error:
        library = error.__class__.__module__.partition(".")[0]
        if not isinstance(error, CrdtCacheError | ImportError | OSError) and library not in (
            "redis",
            "valkey",
            "flask",
        ):
            raise
        sys.stderr.write(f"{options.command} failed: {error}\n")
        return 1


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser("python -m crdtcache.contrib.bridge", description="Move a site from Redis.")
    commands = parser.add_subparsers(dest="command", required=True)
    copies = commands.add_parser("copy", help="make crdtcache equal to Redis, while the site runs")
    copies.add_argument("--back", action="store_true", help="make Redis equal to crdtcache, for a late rollback")
    reports = commands.add_parser("report", help="show the reads, writes and comparisons since the last copy")
    reports.add_argument("--reset", action="store_true", help="then begin the counts anew")
    for command in (copies, reports):
        site = command.add_mutually_exclusive_group(required="DJANGO_SETTINGS_MODULE" not in os.environ)
        site.add_argument("--django", metavar="SETTINGS", help="the settings module; default: DJANGO_SETTINGS_MODULE")
        site.add_argument("--flask", metavar="APP", help="the app, as for flask --app")
    return parser


def _bridges(options: argparse.Namespace) -> AbstractContextManager[dict[str, Both]]:
    if options.flask:
        from crdtcache.contrib.bridge import flask

        return flask.bridges(options.flask)
    from crdtcache.contrib.bridge import django

    return django.bridges(options.django or os.environ["DJANGO_SETTINGS_MODULE"])


def copy(caches: Mapping[str, Both], *, back: bool = False) -> int:
    """Copy all `caches`. Returns 1 if crdtcache has refused values, else 0."""
    copying.check(list(caches.values()), back=back)
    if back:
        for title, both in caches.items():
            _run(f"{title}: to Redis", copying.copy_back, both, list({*both.redis.names(), *both.ours.names()}))
        return 0
    # First delete from crdtcache the keys that Redis no longer has. Do that for all caches before copying any: the
    # prefix of one cache may cover the keys of another, whose fresh copies would be deleted.
    for title, both in caches.items():
        _run(f"{title}: already in crdtcache", copying.prune, both, both.ours.names())
    refused = 0
    for title, both in caches.items():
        refused += _run(f"{title}: from Redis", copying.copy, both, list(set(both.redis.names())))["not storable"]
        both.evidence.reset()
    return int(refused > 0)


def _run(
    title: str, work: Callable[[Both, list[str]], Iterator[Counter[str]]], both: Both, names: list[str]
) -> Counter[str]:
    """Do `work`, with a progress bar on a terminal, and print its outcomes."""
    outcomes: Counter[str] = Counter()
    draw = sys.stderr.write if sys.stderr.isatty() else len
    try:
        for batch in work(both, names):
            outcomes += batch
            done = outcomes.total()
            draw(f"\r{title} [{'#' * (_BAR * done // len(names)):{_BAR}}] {done:,} of {len(names):,}")
    finally:
        draw("\r\x1b[K")
    counts = ", ".join(f"{number:,} {outcome}" for outcome, number in outcomes.most_common())
    sys.stdout.write(f"{title}: {counts or 'no keys'}\n")
    return outcomes


def report(caches: Mapping[str, Both], *, reset: bool = False) -> None:
    """Print each cache's numbers of reads and writes, and how often crdtcache agreed with Redis in sampled reads."""
    for title, both in caches.items():
        counts = both.evidence.totals()
        ratio = f": {counts['reads'] / counts['writes']:,.1f} reads for each write" if counts["writes"] else ""
        sample = ", ".join(f"{counts[verdict]:,} {verdict}" for verdict in ("equal", "missing", "different"))
        sys.stdout.write(f"{title}: {counts['reads']:,} reads, {counts['writes']:,} writes{ratio}\n")
        sys.stdout.write(f"{title}: {sample}, {counts['absent']:,} in neither cache; {counts['failed']:,} errors\n")
        if reset:
            both.evidence.reset()


if __name__ == "__main__":
    sys.exit(main())
