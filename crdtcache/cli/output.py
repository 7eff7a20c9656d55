"""The answers of nodes as lines for people.

Keys and values come from the visitors of a service, and names from other machines. No character of theirs may steer the
terminal or begin a line, so each line passes `harmless`.
"""

from __future__ import annotations

import io
import json
import os
import shlex
import sys
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, TextIO

from crdtcache.telemetry.log import harmless
from crdtcache.telemetry.usage.function_table import function_table
from crdtcache.telemetry.usage.host_table import host_table, size_text
from crdtcache.telemetry.usage.overview import hot_keys_of

_SILENT_MS = 2_000  # an idle link is silent for a second at a time, so a shorter silence is not shown


def prepare_output() -> None:
    """Make printing safe even if stdout or stderr is closed, or its encoding lacks a character."""
    for name in ("stdout", "stderr"):
        if getattr(sys, name) is None:  # a process manager has closed it
            setattr(sys, name, Path(os.devnull).open("w", encoding="utf-8"))  # noqa: SIM115 - until the process ends
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")  # a key may have letters that the locale lacks


def write_lines(out: TextIO, lines: Iterable[str]) -> None:
    """Write `lines` with their control characters escaped, so that no key or value can steer the terminal."""
    out.write("".join(f"{harmless(line)}\n" for line in lines))
    out.flush()


def text_of(value: object) -> str:
    r"""Format a key or value for printing: plain text as it is, all else as the JSON that `--json-key` accepts.

    >>> print(text_of("caf\xe9"), text_of("caf\xe9\n\x1b[2J"), text_of(["a", 1]))
    café "café\n\u001b[2J" ["a", 1]
    """
    if not isinstance(value, str):
        return json.dumps(value)
    return harmless(json.dumps(value, ensure_ascii=False)) if harmless(value) != value else value


def similar_line(name: str, keys: list[Any], *, django: bool) -> str:
    """The line that names the stored `keys` which a user may have meant by `name`."""
    shown = ", ".join(repr(key) if isinstance(key, str) else f"--json-key '{json.dumps(key)}'" for key in keys)
    why = " Django puts its KEY_PREFIX and version before each key." if django else ""
    return f"did you mean {shown}? {name!r} does not cover {'it' if len(keys) == 1 else 'them'}.{why}"


def group_line(name: str, size: int) -> str:
    """The line that names a group of keys which `clear` has left, and the command that deletes it."""
    command = f"crdtcache clear --group {shlex.quote(name)}"
    return f"still stored: {_count(size, 'key')} of the group {name!r}, which `{command}` deletes"


def beginning_line(text: str, size: int) -> str:
    """As `group_line`, for the keys that begin with `text`."""
    command = f"crdtcache clear --starts-with {shlex.quote(text)}"
    return f"still stored: {_count(size, 'key')} beginning with {text!r}, which `{command}` deletes"


def node_line(node: dict[str, Any]) -> str:
    """A line of `crdtcache nodes`."""
    known = node.get("error") or f"{node['cluster']}/{node['region']:<16} {_count(node['keys'], 'key')}"
    return f"{node['name']:<32} {node.get('service', '?'):<16} pid {node['pid']:<8} {known}"


def _count(number: int, what: str) -> str:
    return f"{number} {what}{'' if number == 1 else 's'}"


def _size(status: dict[str, Any]) -> str:
    """Describe a node's keys and megabytes. Entries without a value, such as evicted ones, are counted apart."""
    keys, more = _count(status["keys"], "key"), status["stats"]["visible"] - status["keys"]
    if more > 0:
        keys += f" (and {more} evicted, expired or parts of counters)"
    limit = None if status["partial"] else status["settings"]["max_bytes"]
    return f"{keys}, {status['bytes'] / 1e6:.1f} MB" + (f" of {size_text(limit)}" if limit else "")


def _route(region: dict[str, Any]) -> str:
    """How a region is reached, such as "through ap, lag 140 ms, silent for 12 s"."""
    plain = "direct" if region["connected"] else "not connected"
    return ", ".join(_route_remarks(region) if region.get("via") else [plain, *_route_remarks(region)])


def _route_remarks(region: dict[str, Any]) -> list[str]:
    """The detour, the lag and the silence of a region. A node of a release up to 0.9.0 reports only the lag."""
    remarks = [f"through {region['via']}"] if region.get("via") else []
    if region["lag_ms"] is not None:
        remarks.append(f"lag {region['lag_ms']} ms")
    if (region.get("silent_ms") or 0) >= _SILENT_MS:
        remarks.append(f"silent for {region['silent_ms'] // 1_000} s")
    return remarks


def status_lines(status: dict[str, Any], *, several: bool = False) -> Iterator[str]:
    """The lines for one node and its peers, except closed ones. With `several`, only unreached peers are shown."""
    peers = [peer for peer in status["peers"] if peer["connected"] or peer["standing"] != "left"]
    up = sum(region["connected"] for region in status["regions"].values())
    ready = "ready" if status["ready"] else "NOT READY"
    yield f"{status['name']} (pid {status['pid']}) {status['cluster']}/{status['region']} {ready}"
    if status["why"]:
        yield f"  {status['why']}"
    yield f"  {_size(status)}, {up} of {_count(len(peers), 'peer')} connected"
    host = status["host"] or {}
    if host.get("role") == "partial":
        yield f"  asks {host['full_node']} for the keys that it does not hold"
    elif host.get("role") == "full":
        yield "  holds all keys for this host (one copy per host)"
    stats = status["stats"]
    misses = f"{stats['misses']} misses" + (f" ({stats['fetched']} then fetched)" if stats.get("fetched") else "")
    yield f"  {stats['hits']} hits, {misses}, {stats['evicted']} evicted, {stats['expired']} expired"
    for name, region in status["regions"].items():
        if name != status["region"] and region["peers"]:
            yield f"  region {name}: {_route(region)}"
    for peer in peers:
        if several and (peer["connected"] or (peer["indirect"] and peer["standing"] == "alive")):
            continue
        apart = "through a replica" if peer["indirect"] else "not connected"
        lag = "connected" if peer["lag_ms"] is None else f"lag {peer['lag_ms']} ms"
        lag = lag if peer["connected"] else f"{apart}, {peer['standing']}"
        yield f"  {peer['name']:<24} {peer['region']:<12} {peer['address']:<24} {lag}"


def top_lines(nodes: Sequence[dict[str, Any]], before: Sequence[dict[str, Any]]) -> Iterator[str]:
    """The lookups of each node since its answer in `before`, the regions, the most used keys, and the prefixes."""
    for status in nodes:
        yield next(status_lines(status))
        if status["why"]:
            yield f"  {status['why']}"
        yield f"  {_size(status)}, {_lookups([status], before)}"
    if len(nodes) > 1:
        yield f"all {len(nodes)} on this host: {_lookups(nodes, before)}"
    for region in nodes[0]["regions"] if nodes else ():
        seen = [status["regions"][region] for status in nodes if region in status["regions"]]
        connected, peers = min((each["connected"], each["peers"]) for each in seen)
        worst = max(seen, key=lambda each: (bool(each.get("via")), each["lag_ms"] is not None, each["lag_ms"] or 0))
        yield ", ".join([f"  {region}: {connected} of {_count(peers, 'peer')} connected", *_route_remarks(worst)])
    for key, share in hot_keys_of(nodes):
        yield f"  {100 * share:5.1f} % of lookups: {text_of(key)}"
    clusters = sorted({status["cluster"] for status in nodes})
    for cluster in clusters:
        where = f" in {cluster}" if len(clusters) > 1 else ""
        members = [status for status in nodes if status["cluster"] == cluster]
        yield from _function_lines(f"cached function{where}", members)
        yield from _usage_lines(f"function or prefix{where}", members)


def _function_lines(title: str, nodes: Sequence[dict[str, Any]]) -> Iterator[str]:
    if not (rows := function_table(nodes)):
        return
    table = [[title, "calls", "hit rate", "mean run", "time saved"]]
    for row in rows:
        name = f"{row['name']} ({row['key']})" if row["key"] else row["name"]
        times = map(_duration, (row["mean_seconds"], row["saved_seconds"]))
        table.append([name, f"{row['calls']:,.0f}", f"{100 * row['hit_rate']:.1f} %", *times])
    yield from _aligned(table)
    yield "(the last one to two minutes; time saved is an estimate: the hits times the mean run on this host)"


def _duration(seconds: float | None) -> str:
    if seconds is None:
        return "?"
    return f"{1_000 * seconds:.1f} ms" if seconds < 1 else f"{seconds:,.1f} s"


def _aligned(table: Sequence[Sequence[str]]) -> Iterator[str]:
    """An empty line, and then the rows: the first column to the left, the others to the right."""
    widths = [max(map(len, column)) for column in zip(*table, strict=True)]
    yield ""
    for name, *cells in table:
        yield "  ".join([name.ljust(widths[0]), *map(str.rjust, cells, widths[1:])])


def _usage_lines(title: str, nodes: Sequence[dict[str, Any]]) -> Iterator[str]:
    if not (rows := host_table(nodes)):
        return
    counted = ("hits", "misses", "fetched", "writes", "evictions")
    table = [[title, "keys", "memory", *counted, "loading"]]
    for row in rows:
        counts = [f"{row[name]:,.0f}" for name in counted]
        table.append(
            [row["name"], f"{row['keys']:,.0f}", size_text(row["bytes"]), *counts, f"{row['load_seconds']:.2f} s"]
        )
    yield from _aligned(table)
    yield "(estimates; all but keys and memory cover the last one to two minutes)"
    if all(status["partial"] for status in nodes):
        yield "(only followers were asked: their replica has the keys, memory, writes and evictions)"
    yield from (f"! {row['name']}: {finding}" for row in rows for finding in row["findings"])


def _lookups(nodes: Sequence[dict[str, Any]], before: Sequence[dict[str, Any]]) -> str:
    origins = {status["origin"] for status in nodes}
    hits, misses = (
        sum(status["stats"][name] for status in nodes)
        - sum(status["stats"][name] for status in before if status["origin"] in origins)
        for name in ("hits", "misses")
    )
    ratio = f"{100 * hits / (hits + misses):.1f} % of them hits" if hits + misses else "no hits"
    return f"{_count(hits + misses, 'lookup')}, {ratio}"
