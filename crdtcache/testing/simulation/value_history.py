"""Records the values that each host has had, and draws them with the steps of a run.

It reads the table of a host's first replica. A lookup would count as a use, and a subscription would change the path
of each write, so neither would leave the run as it is.
"""

import itertools
from collections import defaultdict
from collections.abc import Sequence
from functools import partial
from typing import Final

from crdtcache.assembly import Assembly
from crdtcache.core.entry import LIVE, STATE, VALUE, Entry, Key, Packed, is_pinned
from crdtcache.core.map.internal_keys import is_tag
from crdtcache.errors import CrdtCacheError
from crdtcache.testing.pictures.story import Lane, Span, story
from crdtcache.testing.simulation.steps import Fault, Request, brief
from crdtcache.testing.virtual.placement import nodes_of
from crdtcache.testing.virtual.scheduler import Process

_MOST_KEYS: Final = 32  # only the first keys are watched


class ValueHistory:
    """The history of values on the hosts with these `names`."""

    def __init__(self, names: Sequence[str]) -> None:
        self._history: dict[str, defaultdict[Key, list[tuple[float, str | None]]]] = {
            name: defaultdict(list) for name in names
        }
        self._keys: dict[Key, None] = {}
        self._watched: dict[str, Process] = {}  # by host
        self._digests: dict[Process, int] = {}
        self._entries: dict[tuple[Process, Key], Entry | None] = {}

    def look(self, process: Process) -> None:
        """Note what a step of `process` has changed."""
        nodes = nodes_of(process)
        if not nodes or (replica := nodes[0].roles.replica) is None or process.is_dead:
            return
        if process.machine.name not in self._watched:
            self._watched[process.machine.name] = process
            process.at_death.append(partial(self._lose, process))
        digest = replica.report.digest()
        if self._watched[process.machine.name] is not process or self._digests.get(process) == digest:
            return
        self._digests[process] = digest
        entries = replica.table.entries
        if len(self._keys) < _MOST_KEYS:
            found = sorted((key for key, entry in entries.items() if _is_value(key, entry)), key=repr)
            self._keys = dict.fromkeys(itertools.islice(self._keys | dict.fromkeys(found), _MOST_KEYS))
        for key in self._keys:
            if (entry := entries.get(key)) != self._entries.get((process, key)):
                self._entries[process, key] = entry
                self._note(process, key, _text(nodes[0], entry))

    def _lose(self, process: Process) -> None:
        del self._watched[process.machine.name]
        if not process.scheduler.is_ending:
            for key in self._keys:
                self._note(process, key, None)

    def _note(self, process: Process, key: Key, text: str | None) -> None:
        changes = self._history[process.machine.name][key]
        if text != (changes[-1][1] if changes else None):
            changes.append((process.scheduler.now, text))

    def picture(self, title: str, steps: Sequence[Fault | Request], end_s: float) -> str:
        """An SVG with a lane for each host."""

        def spans(host: str, kind: type[Fault | Request]) -> list[Span]:
            return [
                Span(step.began, step.ended, str(step)) for step in steps if step.host == host and type(step) is kind
            ]

        lanes = [
            Lane(host, spans(host, Fault), spans(host, Request), {str(key): each for key, each in history.items()})
            for host, history in self._history.items()
        ]
        return str(story(title, lanes, end_s))


def _is_value(key: Key, entry: Entry) -> bool:
    """Whether this is data of the service, and no lock, tag or record of the protocol."""
    is_internal = is_tag(key) or (isinstance(key, tuple) and bool(key) and isinstance(key[0], bytes))
    return entry[STATE] == LIVE and not is_pinned(entry) and not is_internal


def _text(node: Assembly, entry: Entry | None) -> str | None:
    if entry is None or entry[STATE] != LIVE:
        return None
    value = entry[VALUE]
    if not isinstance(value, Packed):
        return brief(value)
    try:
        return brief(node.converter.unpack(value))
    except CrdtCacheError:  # a replica process lacks the classes of the service
        return f"an object of {len(value)} bytes"
