"""The table of `crdtcache status --settings`: the values with which a node runs, and their sources."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from crdtcache.config.settings import Side, names_of


def settings_lines(status: Mapping[str, Any], *, several: bool) -> Iterator[str]:
    """The lines for one node, with its defaults last. With `several`, a worker leaves out what its replica shows."""
    settings = status["settings"]
    sources = status.get("setting_sources") or dict.fromkeys(settings, "unknown before 0.11.0")
    host = status["host"] or {}
    is_worker = host.get("role") == "partial" and not settings.get("follow")
    of_replica = names_of(Side.REPLICA) if is_worker and host["full_node"] else []
    names = [name for name in sources if not (several and name in of_replica)]
    width = max(map(len, sources.values()))
    yield f"  {'setting':<19} {'from':<{width}}  value"
    for name in sorted(names, key=lambda name: sources[name] == "default"):
        remark = "  (the replica's value counts)" if name in of_replica else ""
        yield f"  {name:<19} {sources[name]:<{width}}  {_text(settings[name])}{remark}"


def _text(value: object) -> str:
    """A value as a variable would have it."""
    if isinstance(value, list):
        return ",".join(value)
    if value is None or value == "":
        return "none"
    return str(value).lower() if isinstance(value, bool) else str(value)
