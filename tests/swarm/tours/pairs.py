"""Drills in which two regions change one key, and neither knows of the other (docs/guarantees.md, counters.md).

Each ordered pair of changes has a key of its own, in a namespace of its own. So all pairs share one fault.
"""

from collections.abc import Callable
from itertools import product
from time import sleep, time
from typing import NamedTuple

from tests.swarm.tours import regions
from tests.swarm.tours.guide import NOTICED_S, SPREAD_S, node, sessions
from tests.swarm.tours.needs import after

_CHANGES = {
    "set": lambda cache, key, value: cache.set(key, value, "1h"),
    "pin": lambda cache, key, value: cache.set(key, value, "1h", pin=True),
    "set with the tag": lambda cache, key, value: cache.set(key, value, "1h", tags=[f"of {key}"]),
    "set with a tag of the namespace": lambda cache, key, value: cache.set(key, value, "1h", tags=[key]),
    "load": lambda cache, key, value: cache.get_or_set(key, lambda: value, ttl="1h", tags=[f"of {key}"]),
    "delete": lambda cache, key, _: cache.delete(key),
    "clear": lambda cache, key, _: cache.namespace(key.partition(":")[0]).clear(),
    "invalidate the tag": lambda cache, key, _: cache.invalidate_tags(f"of {key}"),
    "touch": lambda cache, key, _: cache.touch(key, "1h"),
    "never expire": lambda cache, key, _: cache.expire(key, None),
    "incr": lambda cache, key, value: cache.incr(key, value),
}
_VALUES = 10, 200  # of the earlier and of the later change
_SETS = "set", "pin", "set with the tag"
_REMOVALS = "delete", "clear"
_TOUCHES = "touch", "never expire"
_OLD = 2


class _Case(NamedTuple):
    kind: str
    changes: tuple[str, str]
    right: int | None

    @property
    def key(self):
        return f"{self.kind}, {' then '.join(self.changes)}:key"

    @property
    def expires(self):
        """Whether it keeps the expiry from before the changes."""
        return self.kind == "counter" and self.changes == ("incr", "incr")


def _merged(changes):
    """The last write wins. A touch or an increment concerns only the entry that it has seen."""
    made = list(zip(changes, _VALUES, strict=True))
    is_invalid = "invalidate the tag" in changes
    for change, value in reversed(made):
        if change in _REMOVALS or (change == "set with the tag" and is_invalid):
            return None
        if change in _SETS:
            return value
    return None if is_invalid else _OLD + sum(value for change, value in made if change == "incr")


def _each_pair(kind, *changes):
    return [_Case(kind, pair, _merged(pair)) for pair in product(changes, repeat=2)]


_CASES = [
    *_each_pair("value", *_SETS, *_REMOVALS, *_TOUCHES, "invalidate the tag"),
    *_each_pair("counter", "set", *_REMOVALS, *_TOUCHES, "incr"),
    *(_Case("new", pair, None) for pair in product([*_SETS, "load", "incr"], _REMOVALS)),
    *(_Case("new", pair, 200) for pair in product(_REMOVALS, [*_SETS, "incr"])),
    *(_Case("new", (first, "invalidate the tag"), None) for first in ("load", "set with the tag")),
    *(_Case("new", (first, "set"), 200) for first in ("load", "incr", "pin")),
    _Case("new", ("incr", "incr"), 210),
    _Case("new", ("clear", "set with a tag of the namespace"), None),  # the clear ends that tag (docs/values.md)
]


def _race(tour, separate: Callable[[], None], ttl):
    """`separate` begins the fault. The entries from before it expire after `ttl`, which outlasts the recovery."""

    def for_each_case(worker, work, *args):
        return worker.task(lambda service: [work(service.node, tour.key + case.key, case, *args) for case in _CASES])

    def prepare(cache, key, case):
        if case.kind == "value":
            cache.set(key, _OLD, ttl, tags=[f"of {key}"])
        elif case.kind == "counter":
            cache.incr(key, ttl=ttl)

    def change(cache, key, case, turn):
        _CHANGES[case.changes[turn]](cache, key, _VALUES[turn])

    def expect(right):
        for worker in *sides, tour.there:
            found = for_each_case(worker, lambda cache, key, case: (case, cache.get(key)))
            tour.expect([(case, value) for case, value in found if value != right(case)], [])

    sides = tour.random.sample([tour.here, tour.worker_on("us-1")], 2)
    for worker in sides:
        for_each_case(worker, prepare)
        sleep(2 * SPREAD_S)
    expired = time() + ttl + 1
    separate()
    for turn, worker in enumerate(sides):
        for_each_case(worker, change, turn)
        sleep(SPREAD_S)
    tour.recover()
    expect(lambda case: case.right)
    sleep(expired - time())
    expect(lambda case: None if case.expires else case.right)


@after(regions.a_lock_outlasts_that_of_another_region)
def each_pair_of_changes_at_once_has_one_right_result(tour):
    _race(tour, lambda: tour.fault("delay", "us", 1, by=0.8), ttl=8)


@after(regions.partition_ttl_bounds_each_kind_of_read_and_spares_counters_and_pins)
def each_pair_of_changes_across_a_cut_has_one_right_result(tour):
    def cut():
        tour.fault("cut", "us", 6)
        sleep(NOTICED_S)

    _race(tour, cut, ttl=13)


@after(regions.a_lock_outlasts_that_of_another_region)
def a_log_out_beats_each_use_of_its_session_in_another_region(tour):
    uses = {
        "read": lambda user, token, turn: tour.sessions.get(token),
        "save": lambda user, token, turn: tour.sessions.save(token, {"cart": turn}),
        "log out": lambda user, token, turn: tour.sessions.log_out(token),
        "log out everywhere": lambda user, token, turn: tour.sessions.log_out_everywhere(user),
    }
    carts = {("read", "read"): "empty", ("save", "read"): 0, ("read", "save"): 1, ("save", "save"): 1}
    pairs = list(product(uses, repeat=2))
    tokens = {pair: tour.there.task(sessions.log_in(str(pair), {"cart": "empty"}, ttl=30)) for pair in pairs}
    sleep(1.5)  # from now on, a read extends its session
    sides = tour.random.sample([tour.here, tour.worker_on("us-1")], 2)
    tour.fault("cut", "us", 2)
    for turn, worker in enumerate(sides):
        for pair, token in tokens.items():
            worker.task(uses[pair[turn]](str(pair), token, turn))
        sleep(SPREAD_S)
    tour.recover()
    for worker in sides:
        found = {pair: worker.task(sessions.get(token)) for pair, token in tokens.items()}
        tour.expect({pair: session["cart"] for pair, session in found.items() if session}, carts)


@after(regions.a_lock_outlasts_that_of_another_region)
def only_a_change_ends_the_regional_value_of_another_region(tour):
    carts = tour.namespace(ttl="1h", regional=True)
    loads = [carts.setdefault("ada", "us"), carts.get_or_set("ada", lambda: "us")]
    changes = [carts.add("ada", "us"), carts.set_many({"ada": "us"}), carts.delete("ada"), carts.delete_many(["ada"])]
    for call in *loads, *changes, carts.clear(), node.invalidate_tags(tour.key):
        tour.here.post(carts.set("ada", "eu", tags=[tour.key]))
        sleep(2 * SPREAD_S)
        tour.worker_on("us-1").task(call)
        sleep(2 * SPREAD_S)
        tour.expect(tour.there.get(carts.get("ada")), "eu" if call in loads else None)
