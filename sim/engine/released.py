"""The core of release 0.2.0, loaded from git beside the core of this checkout.

    world = World("ab")
    world.add("old", released=True)     # sim.engine.manual
    Machine(index=0, upgrade_ms=5_000)  # a plan: its processes run the release until then

The release's modules are imported under another package name, and their code is unchanged. `Released` translates the
few objects that cross its boundary outside of frames: settings, HELLOs, events and checkpoints.
"""

from __future__ import annotations

import dataclasses
import inspect
import re
import sys
from collections.abc import Collection, Sequence
from functools import cache
from importlib import import_module
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any, Final

from crdtcache.core import events
from crdtcache.core.entry import Key, Packed
from crdtcache.core.map.checkpoint import Accounted, Checkpoint
from crdtcache.core.replica import Replica
from crdtcache.core.wire.messages import Hello
from sim.engine.releases import archive

__all__ = ["RELEASE", "hidden", "is_partial", "module", "replica"]

RELEASE: Final = "0.2.0"
_PACKAGE: Final = "crdtcache_released"
_IMPORT = re.compile(r"^(\s*from )crdtcache\b", re.MULTILINE)


class _Importer(MetaPathFinder, Loader):
    """Imports `crdtcache_released.x` from the release's `crdtcache/x.py`."""

    def find_spec(self, name: str, _path: Sequence[str] | None, _target: ModuleType | None = None) -> ModuleSpec | None:
        if name.partition(".")[0] != _PACKAGE:
            return None
        stem = name.replace(_PACKAGE, "crdtcache", 1).replace(".", "/")
        for file in (f"{stem}.py", f"{stem}/__init__.py"):
            if file in archive(RELEASE).namelist():
                return ModuleSpec(name, self, origin=file, is_package=file.endswith("__init__.py"))
        return None

    def exec_module(self, module: ModuleType) -> None:
        assert module.__spec__ is not None
        file = str(module.__spec__.origin)
        source = _IMPORT.sub(rf"\1{_PACKAGE}", archive(RELEASE).read(file).decode())
        exec(compile(source, f"{RELEASE}:{file}", "exec", dont_inherit=True), vars(module))  # noqa: S102 - our history
        if file == "crdtcache/core/entry.py":
            vars(module)["Packed"] = Packed  # values are told apart by this class, so both cores need the same one


sys.meta_path.append(_Importer())


def module(name: str) -> Any:
    """A module of the release, such as "core.codec". Raises `NoHistory`."""
    return import_module(f"{_PACKAGE}.{name}")


def replica(*, stubborn: bool = False, **arguments: Any) -> Replica:
    """A replica of the release, from the arguments of today's `Replica`. Newer arguments and tuning are left out.

    `stubborn`: without clock correction. Raises `NoHistory`.
    """
    known = inspect.signature(module("core.replica").Replica).parameters
    arguments = {name: value for name, value in arguments.items() if name in known}
    if (tuning := arguments.get("tuning")) is not None:
        kind = module("tuning").Tuning
        arguments["tuning"] = kind(**{field.name: getattr(tuning, field.name) for field in dataclasses.fields(kind)})
    made: Replica = _kind(stubborn=stubborn)(**arguments)
    return made


def is_partial(replica: Replica) -> bool:
    """Whether this is a replica of the release that holds only some keys."""
    return getattr(replica, "partial", False)


def hidden(replica: Replica) -> Collection[Key]:
    """The keys that a partial replica holds only to send them. No lookup finds them."""
    held: Any = replica.map
    return held.absent.doubtful if is_partial(replica) else ()


class _OldTable:
    """A map of the release, as far as the simulator looks at a `Table`."""

    def __init__(self, held: Any) -> None:
        self.budget, self.digest, self.expiry_of = held.store, held.digest, held.expiry_of

    def __getattr__(self, name: str) -> Any:
        return getattr(self.budget, "counted" if name == "sums" else name)


@cache
def _kind(*, stubborn: bool) -> Any:
    base: Any = module("core.replica").Replica
    old_hello = module("core.messages").Hello

    # Its map has no parts, and its store no views.
    old_map, itself = module("core.map.lwwmap").LWWMap, property(lambda self: self)
    old_map.journal = old_map.clears = old_map.expired_entries = old_map.tombstones = old_map.counters = itself
    old_map.pending, old_map.table = property(lambda self: self.clearing), property(_OldTable)
    old_map.ttl_expired = property(lambda self: self.lapsed)

    class Released(base):  # type: ignore[misc]
        table = property(lambda self: self.map.table)
        # The release has no faces: all their methods are its own.
        operations = persistence = report = links = acks = handover = profile = property(lambda self: self)
        ask, step = base.ask_receipts, base.hand_over
        fetch_value, disk_answered = base.bring, base.recalled

        def hello(self, reading: Any) -> Hello:
            return Hello(*super().hello(reading))  # newer fields get their defaults, as in the real handshake

        def connected(self, link: int, hello: Hello, reading: Any, **how: Any) -> Any:
            how["greeted_as"] = how.pop("own_origin", None)
            return super().connected(link, old_hello(*hello[: len(old_hello._fields)]), reading, **how)

        def take_events(self) -> list[events.Event]:
            return [getattr(events, type(event).__name__)(*event) for event in super().take_events()]

        def horizon(self, _: Any) -> tuple[()]:
            return ()

        def restore_horizon(self, *_: Any) -> None:
            pass

        def checkpoint(self) -> Checkpoint:
            entries, accounted = super().checkpoint()
            return Checkpoint(entries, Accounted(*accounted))

    class StubbornRelease(Released):
        def now(self, reading: Any) -> Any:
            return reading

        def _compare_clocks(self, reading: Any) -> Any:
            return reading

        def _take_back(self, reading: Any, back_ms: int) -> None:
            pass

    return StubbornRelease if stubborn else Released
