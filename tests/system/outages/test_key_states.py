"""All public calls agree on whether a key is there: when `partition_ttl` hides it, a tag ends it, or it is evicted.

Each call is made on a key in that state, and must do what it does on a deleted key, or on one that is in memory.
"""

import ast
from functools import cache, partialmethod
from pathlib import Path
from typing import Any

import pytest

import crdtcache
from crdtcache import Node
from crdtcache.contrib.adapter import Adapter
from crdtcache.testing import Simulation, sleep
from tests.system.outages import states
from tests.system.outages.calls import SUBJECTS, Call
from tests.system.outages.table import LOCAL, OWN_TIMEOUTS, ROWS
from tests.system.outages.test_every_call import STATISTICS, TOGETHER

LIMIT_S = 20
CURE = "ask crdtcache.cache.presence.of whether a key is there (docs/contributing.md, 'A call on keys')"
WITH_LIMIT = ("Namespace", "cached", "async cached", "cached_many", "Django", "Flask", "dogpile")


def _of_maps(name: str, run: Any) -> list[Call]:
    return [Call(subject, name, run) for subject in ("Node", "Namespace")]


# The usual `add` of the table has a key that is absent anyway.
ON_THE_KEY = [
    *_of_maps("add(on it)", lambda it, key: it.add(key, 9)),
    *_of_maps("aadd(on it)", lambda it, key: it.aadd(key, 9)),
    *_of_maps("set(if_absent)", lambda it, key: it.set(key, 9, if_absent=True)),
    *_of_maps("set(keep_ttl)", lambda it, key: it.set(key, 9, 600, keep_ttl=True)),
    *_of_maps("expire(0)", lambda it, key: it.expire(key, 0)),
    Call("Namespace", "set(if_present)", lambda it, key: it.set(key, 9, if_present=True)),
    Call("Namespace", "aset(if_present)", lambda it, key: it.aset(key, 9, if_present=True)),
    Call("cached", "invalidate(keep_stale)", lambda it, key: it.invalidate(key, keep_stale=True)),
    Call("Django", "set(xx)", lambda it, key: it.set(key, 9, xx=True)),
]
# The results of these depend on the time, or on the keys of the other calls.
UNSTEADY = ("cached_many.with_status", "Node.values", "Node.items")
CALLS = [
    call
    for call in (*TOGETHER, *ON_THE_KEY)
    if ROWS.get(str(call)) not in (*OWN_TIMEOUTS, LOCAL, STATISTICS) and str(call) not in UNSTEADY
]


def _names(subjects: str, names: str) -> set[str]:
    return {f"{subject}.{name}" for subject in subjects.split(",") for name in names.split()}


# `partition_ttl` spares the number that an increment adds to, and `inspect` shows what is stored.
COUNTS = _names("Namespace,Django", "incr aincr decr adecr") | _names("Flask", "inc dec")
INSPECTS = _names("Node,Namespace", "inspect")
# These show only the values in memory, because they do not wait.
IN_MEMORY = (
    _names("Node,Namespace", "get peek get_many __getitem__ __contains__ __iter__ keys")
    | _names("Namespace", "values items __len__ popitem")
    | _names("cached,async cached,cached_many", "peek")
    | {"Counter.value", "Counter.take", "cached.invalidate(keep_stale)"}
)


def _fill(cache: Any, calls: list[Call]) -> list[Any]:
    for call in calls:
        (call.fill or SUBJECTS[call.subject].fill)(cache, call.key)
    assert cache.wait_replicated(to="all")
    return [key for key in cache if not str(key).startswith("\0")]


def _invalidate(cache: Any, keys: list[Any]) -> None:
    for key in keys:
        cache.set(key, cache.fetch(key), tags=["all"])
    cache.invalidate_tags("all")


def _evict(cache: Any, keys: list[Any]) -> None:
    for key in keys:
        cache.evict(key)


def _read(cache: Any, call: Call) -> object:
    subject = SUBJECTS[call.subject]
    if "cached" in call.subject:
        return subject.make(cache, call.key).peek(call.key)
    return subject.read(cache, call.key)


def _give_all_a_limit(patch: pytest.MonkeyPatch) -> None:
    for name in ("namespace", "cached", "cached_many"):
        patch.setattr(Node, name, partialmethod(getattr(Node, name), partition_ttl=LIMIT_S))
    patch.setattr(Adapter, "_partition_ms", 1_000 * LIMIT_S)
    patch.setattr("crdtcache.contrib.adapter.partition_ms", lambda *_: 1_000 * LIMIT_S)


@cache
def outcomes(state: str, worker: int, *, is_cut: bool = False) -> dict[str, tuple[object, object]]:
    """For each call on a key in `state`: its result, and what a lookup shows afterwards."""
    calls = [call for call in CALLS if call.subject in WITH_LIMIT or not is_cut]
    sim = Simulation(lambda cache: cache, 2, workers=2, one_copy_per_host=True)
    with pytest.MonkeyPatch.context() as patch, sim:
        if is_cut:
            _give_all_a_limit(patch)
        keys = sim.call(_fill, calls, at="node-2", worker=0)
        host = states.Host(sim)
        if state == "deleted":
            host.call(Node.delete_many, keys)
        elif state == "invalidated":
            host.call(_invalidate, keys)
        elif state == "evicted":
            host.call(_evict, keys, worker=0)
            host.call(_evict, keys, worker=1)
        if is_cut:
            sim.fault("cut", "node-2", 3 * LIMIT_S)
        sleep(LIMIT_S + 1 if is_cut else 1)
        found = {}
        for call, handler in zip(calls, host.call(states.prepare, calls, worker=worker), strict=True):
            result, _ = host.call(handler, worker=worker)
            found[str(call)] = (result, host.call(_read, call, worker=worker))
        return found


def differences(found: dict[str, Any], wanted: dict[str, Any], but: set[str]) -> list[str]:
    wrong = [name for name in found if found[name] != wanted[name] and name not in but]
    return [f"{name} gives {found[name]}, and not {wanted[name]}" for name in wrong]


in_both_roles = pytest.mark.parametrize("worker", [0, 1])  # one is the replica of its host, and the other follows it


@in_both_roles
def test_a_key_that_partition_ttl_hides_is_absent_for_each_call(worker):
    hidden, deleted = (outcomes(state, worker, is_cut=True) for state in ("stored", "deleted"))
    assert hidden["Namespace.touch"][0] is False
    assert differences(hidden, deleted, COUNTS | INSPECTS) == [], CURE


@in_both_roles
def test_a_key_whose_tag_was_invalidated_is_absent_for_each_call(worker):
    assert differences(outcomes("invalidated", worker), outcomes("deleted", worker), INSPECTS) == [], CURE


@in_both_roles
def test_an_evicted_key_is_present_for_each_call_that_needs_no_value_or_waits_for_it(worker):
    evicted, stored, deleted = (
        {name: result for name, (result, _) in outcomes(state, worker).items()}
        for state in ("evicted", "stored", "deleted")
    )
    assert stored["Node.get"] != deleted["Node.get"]
    assert differences(evicted, stored | {name: deleted[name] for name in IN_MEMORY}, INSPECTS) == [], CURE


def _permissions(cache: Any) -> Any:
    return cache.namespace("may", ttl=600, partition_ttl=LIMIT_S)


@in_both_roles
def test_a_hidden_value_that_a_call_would_have_ended_does_not_return_after_the_heal(worker):
    def grant(cache: Any) -> None:
        _permissions(cache).set_many(dict.fromkeys(("replaced", "shortened", "extended"), "admin"))
        assert cache.wait_replicated(to="all")

    def change(cache: Any) -> list[object]:
        may = _permissions(cache)
        return [may.set("replaced", "guest", if_present=True), may.expire("shortened", 1), may.touch("extended", 900)]

    with Simulation(lambda cache: cache, 2, workers=2, one_copy_per_host=True) as sim:
        host = states.Host(sim)
        host.call(grant, worker=worker)
        sleep(LIMIT_S)
        sim.fault("cut", "node-2", LIMIT_S)
        sleep(LIMIT_S / 2)
        assert host.call(change, worker=worker) == [None, False, False]
        sleep(2 * LIMIT_S)
        assert host.call(lambda cache: dict(_permissions(cache)), worker=worker) == {"extended": "admin"}


@in_both_roles
def test_a_shorter_life_does_not_end_a_hidden_code_or_count_at_once(worker):
    def redeem(cache: Any) -> None:
        _permissions(cache).set_many({"code": "used", "attempts": 5})
        assert cache.wait_replicated(to="all")

    def shorten_and_use(cache: Any) -> list[object]:
        may = _permissions(cache)
        may.expire("code", 300)
        may.expire("attempts", 300)
        return [may.add("code", "used again", confirm="region"), may.incr("attempts")]

    with Simulation(lambda cache: cache, 2, workers=2, one_copy_per_host=True) as sim:
        host = states.Host(sim)
        host.call(redeem, worker=worker)
        sleep(LIMIT_S)
        sim.fault("cut", "node-2", 2 * LIMIT_S)
        sleep(LIMIT_S)
        assert host.call(shorten_and_use, worker=worker) == [False, 6]


# These read the entry of a tag or a lock, a certain version, or one that `presence` judges too.
READERS_OF_ENTRIES = {
    "fill_order": {"_put"},
    "invalidations": {"invalidate_keeping_stale", "hide"},
    "key_patterns": {"_run"},
    "loader_api": {"shows"},
    "local_add": {"expire_version"},
    "lock_entry": {"_entry", "_find_entry", "look", "is_taken"},
    "save_order": {"put_save"},
    "upstream_lookups": {"cached"},
    "writing": {"_lacks_entries", "_may_be_valid", "tag_versions_by_key", "read_versions"},
}


def test_no_call_takes_an_entry_of_the_backend_for_a_present_key():
    package = Path(crdtcache.__file__).parent
    files = [path for folder in ("cache", "loading", "contrib") for path in (package / folder).rglob("*.py")]
    strangers = [
        f"{path.name}: {function.name}"
        for path in (package / "node.py", *files)
        if path.stem not in ("presence", "tags") and "backend.entry(" in (text := path.read_text())
        for function in ast.walk(ast.parse(text))
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef)
        and "backend.entry(" in ast.unparse(function)
        and function.name not in READERS_OF_ENTRIES.get(path.stem, ())
    ]
    assert strangers == [], CURE
