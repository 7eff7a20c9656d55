"""The cores of the releases, loaded from git beside the core of this checkout.

    world = World("ab")
    world.add("old", released=True)                      # sim.engine.manual: 0.2.0, or the release that is named
    Machine(index=0, release="0.4.0", upgrade_ms=5_000)  # a plan: its processes run the release until then

A release's modules are imported under another package name, and their code is unchanged. `Released` translates the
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
from sim.engine.renamed import add_current_names

__all__ = ["RELEASE", "has_rounds", "hidden", "is_partial", "module", "release_of", "replica"]

RELEASE: Final = "0.2.0"
_PACKAGE: Final = "crdtcache_released_"  # and the release, as in 0_2_0
_IMPORT = re.compile(r"^(\s*from )crdtcache\b", re.MULTILINE)


class _Importer(MetaPathFinder, Loader):
    """Imports `crdtcache_released_0_2_0.x` from that release's `crdtcache/x.py`."""

    def find_spec(self, name: str, _path: Sequence[str] | None, _target: ModuleType | None = None) -> ModuleSpec | None:
        package = name.partition(".")[0]
        if not package.startswith(_PACKAGE):
            return None
        stem = name.replace(package, "crdtcache", 1).replace(".", "/")
        for file in (f"{stem}.py", f"{stem}/__init__.py"):
            if file in archive(_release_in(package)).namelist():
                return ModuleSpec(name, self, origin=file, is_package=file.endswith("__init__.py"))
        return None

    def exec_module(self, module: ModuleType) -> None:
        assert module.__spec__ is not None
        file, package = str(module.__spec__.origin), module.__name__.partition(".")[0]
        release = _release_in(package)
        source = _IMPORT.sub(rf"\1{package}", archive(release).read(file).decode())
        source = source.replace('"crdtcache.native._compiled"', f'"{package}.native._compiled"')  # so it finds none
        exec(compile(source, f"{release}:{file}", "exec", dont_inherit=True), vars(module))  # noqa: S102 - our history
        add_current_names(module, source)
        if file == "crdtcache/core/entry.py":
            vars(module)["Packed"] = Packed  # values are told apart by this class, so both cores need the same one


sys.meta_path.append(_Importer())


def _release_in(package: str) -> str:
    return package.removeprefix(_PACKAGE).replace("_", ".")


def module(name: str, release: str = RELEASE) -> Any:
    """A module of a release, such as "core.codec". Raises `NoHistory`."""
    return import_module(f"{_PACKAGE}{release.replace('.', '_')}.{name}")


def release_of(replica: Replica | None) -> str:
    """The release that a replica runs; "" for this checkout."""
    return getattr(replica, "release", "")


def replica(*, release: str = RELEASE, stubborn: bool = False, **arguments: Any) -> Replica:
    """A replica of the release, from the arguments of today's `Replica`. Newer arguments and tuning are left out.

    `stubborn`: without clock correction. Raises `NoHistory`.
    """
    known = inspect.signature(module("core.replica", release).Replica).parameters.keys() - {"new_table"}
    arguments = {name: value for name, value in arguments.items() if name in known}
    if (tuning := arguments.get("tuning")) is not None:
        kind = module("tuning", release).Tuning
        arguments["tuning"] = kind(**{field.name: getattr(tuning, field.name) for field in dataclasses.fields(kind)})
    made: Replica = _kind(release, stubborn=stubborn)(**arguments)
    return made


def has_rounds(replica: Replica) -> bool:
    """Whether a replica takes part in key GC rounds (F1), as all do since 0.3.0."""
    return release_of(replica) != "0.2.0"


def is_partial(replica: Replica) -> bool:
    """Whether this is a replica of the release that holds only some keys."""
    return getattr(replica, "partial", False)


def hidden(replica: Replica) -> Collection[Key]:
    """The keys that a partial replica holds only to send them. No lookup finds them."""
    held: Any = replica.map
    return held.absent.doubtful if is_partial(replica) else ()


class _OldTable:
    """A map of release 0.2.0, as far as the simulator looks at a `Table`."""

    def __init__(self, held: Any) -> None:
        self.budget, self.digest, self.expiry_of = held.store, held.digest, held.expiry_of

    def __getattr__(self, name: str) -> Any:
        return getattr(self.budget, "counted" if name == "sums" else name)


class _OldAccounted(Accounted):
    """Today's `Accounted`, as the releases up to 0.9.0 read it."""

    clear_mark = property(lambda self: self.clear_version)
    prune_mark = property(lambda self: self.prune_point)
    doubted = property(lambda self: self.untrusted)
    rows = property(lambda self: self.frontiers)


class _WithoutHorizon:
    """Releases before 0.4.0 save no horizon."""

    def horizon(self, _: Any) -> tuple[()]:
        return ()

    def restore_horizon(self, *_: Any) -> None:
        pass


def _release_0_2_0() -> tuple[Any, Any, Any]:
    """The classes of the replica, of its links and of its persistence, with today's names for what the sim uses."""
    base: Any = module("core.replica").Replica
    # Its map has no parts, and its store no views.
    old_map, itself = module("core.map.lwwmap").LWWMap, property(lambda self: self)
    old_map.journal = old_map.clears = old_map.expired_entries = old_map.tombstones = old_map.counters = itself
    old_map.pending, old_map.table = property(lambda self: self.clearing), property(_OldTable)
    old_map.ttl_expired = property(lambda self: self.lapsed)

    class WithFaces(base, _WithoutHorizon):  # type: ignore[misc]
        table = property(lambda self: self.map.table)
        # The release has no faces: all their methods are its own.
        operations = persistence = report = links = acks = handover = profile = itself
        ask, step = base.ask_receipts, base.hand_over
        fetch_value, disk_answered = base.bring, base.recalled

    return WithFaces, WithFaces, WithFaces


def _release_0_3_0() -> tuple[Any, Any, Any]:
    old = module("core.replica", "0.3.0")
    old.Replica.acks = property(lambda self: self.receipts)
    old.LWWMap.expired_entries = property(lambda self: self.lapses)
    module("core.map.tombstones", "0.3.0").Tombstones.ttl_expired = property(lambda self: self.lapsed)
    old.Operations.fetch_value, old.Persistence.disk_answered = old.Operations.bring, old.Persistence.recalled
    old.Persistence.horizon, old.Persistence.restore_horizon = _WithoutHorizon.horizon, _WithoutHorizon.restore_horizon
    return old.Replica, old.Links, old.Persistence


@cache
def _translated(release: str) -> Any:
    """The class of a release's replicas. It takes and returns today's HELLOs and checkpoints."""
    old, rename = module("core.replica", release), {"0.2.0": _release_0_2_0, "0.3.0": _release_0_3_0}.get(release)
    base, links, persistence = rename() if rename else (old.Replica, old.Links, old.Persistence)
    old_hello = module("core.messages" if release == "0.2.0" else "core.wire.messages", release).Hello
    say_hello, connect, save = links.hello, links.connected, persistence.checkpoint
    account = persistence.account
    keyword = "own_origin" if "own_origin" in inspect.signature(connect).parameters else "greeted_as"

    def hello(self: Any, reading: Any) -> Hello:
        return Hello(*say_hello(self, reading))  # newer fields get their defaults, as in the real handshake

    def connected(self: Any, link: int, hello: Hello, reading: Any, own_origin: int | None = None, **how: Any) -> Any:
        return connect(self, link, old_hello(*hello[: len(old_hello._fields)]), reading, **how, **{keyword: own_origin})

    def checkpoint(self: Any) -> Checkpoint:
        entries, accounted, *rest = save(self)
        return Checkpoint(entries, Accounted(*accounted), *rest)

    persistence.account = lambda self, saved, **how: account(self, saved and _OldAccounted(*saved), **how)
    links.hello, links.connected, persistence.checkpoint, base.release = hello, connected, checkpoint, release
    return base


@cache
def _kind(release: str, *, stubborn: bool) -> Any:
    base: Any = _translated(release)

    class Released(base):  # type: ignore[misc]
        def take_events(self) -> list[events.Event]:
            return [getattr(events, type(event).__name__)(*event) for event in super().take_events()]

    class StubbornRelease(Released):
        def now(self, reading: Any) -> Any:
            return reading

        def _compare_clocks(self, reading: Any) -> Any:
            return reading

        def _take_back(self, reading: Any, back_ms: int) -> None:
            pass

    return StubbornRelease if stubborn else Released
