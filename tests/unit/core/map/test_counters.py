"""Counters: increments of all nodes add up, and a removal ends what was begun before it."""

import random
from dataclasses import replace

import pytest

from crdtcache.core.entry import COUNT, DEAD, EXPIRES, STATE
from crdtcache.core.map.counter_value import CounterInputs
from crdtcache.core.map.internal_keys import counter_of, register_key
from crdtcache.errors import CounterError, KeyTypeError
from crdtcache_sim.engine.manual import FAST, World
from tests.protocol.test_large_values import linked


def add(world: World, name: str, key: str = "hits", delta: int = 1, ttl_ms: int = 0) -> int:
    expires = world.wall_ms(name) + ttl_ms if ttl_ms else 0
    return world[name].operations.add(key, delta, expires, world.reading(name))


def sums(world: World, key: str = "hits") -> list[object]:
    world.check()
    return [world.get(name, key) for name in world.nodes]


def assert_stays(world: World, total: int) -> None:
    """The first node shows `total` all the time, and the others do so in the end."""
    for _ in range(60):
        world.run(50)
        assert sums(world)[0] == total
    assert sums(world) == [total] * len(world.nodes)


def registers(world: World, name: str) -> int:
    return sum(counter_of(key) is not None for key in world[name].table.entries)


def test_increments_of_all_nodes_add_up_also_those_during_a_split() -> None:
    world = World("abc")
    world.link_all()
    assert [add(world, name) for name in "abc"] == [1, 1, 1]
    world.run(100)
    assert sums(world) == [3, 3, 3]
    world.cut_off("c")
    for _ in range(10):
        add(world, "a"), add(world, "c", delta=-2)
    assert add(world, "b") == 4
    world.calm()
    assert sums(world) == [-6, -6, -6]


def test_a_new_node_adds_up_many_registers_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each one that came was added up with all before it: 1,000 took 3 s under the lock."""
    world, plain, sums = World("a"), CounterInputs.parts, []
    monkeypatch.setattr(CounterInputs, "parts", lambda *given: sums.append(1) or plain(*given))
    stamp = (world.wall_ms("a") - 1_000) << 16
    found = [(register_key("hits", n), (stamp + n, n, stamp + n, n, 0, stamp + n, COUNT, 1)) for n in range(1, 301)]
    random.Random(1).shuffle(found)
    world["a"].persistence.restore(found, world.reading("a"))
    assert len(sums) < 30
    assert world.get("a", "hits") == 300
    world.check()


def test_a_counter_that_was_begun_at_the_time_of_a_clear_is_there() -> None:
    """Its sum has the time of one part and the writer of another: together, these look older than the clear."""
    world = World("ab")
    world["a"].operations.clear(world.reading("a"))
    add(world, "a"), add(world, "b")
    world.calm()
    assert sums(world) == [2, 2]


@pytest.mark.parametrize("removal", ["a delete", "a clear of its namespace"])
def test_a_removal_that_comes_from_a_disk_reaches_those_that_still_count(removal: str) -> None:
    """No log tells of it, and the register of the others has another key than what removes it."""
    world = World("abc", tuning=replace(FAST, log_records=1, list_entries=1))
    world.link("a", "b")
    for number in range(20):
        world.put("a", number, number)  # so that repairs compare branches
    add(world, "a", "page:hits")
    world.run(100)
    world.cut("a", "b")
    world["b"].operations.delete("page:hits", world.reading("b")) if removal == "a delete" else world[
        "b"
    ].operations.clear_namespace("page", world.reading("b"))
    saved = list(world["b"].table.entries.items())
    world["c"].persistence.restore(saved, world.reading("c"))
    world.link("a", "c")
    world.run(2_000)
    assert world.get("a", "page:hits") is world.get("c", "page:hits") is None
    assert world["a"].report.digest() == world["c"].report.digest()


def test_what_is_counted_after_an_expiry_stays_when_the_expired_parts_are_forgotten() -> None:
    """The part of b expires later. But the counter has expired before, with the part of a, and has begun again."""
    world = World("ab")
    add(world, "a", ttl_ms=1_000)
    world.run(500)
    add(world, "b", ttl_ms=1_000)
    world.run(700)
    add(world, "a", ttl_ms=60_000)
    world.run(400)
    world.link("a", "b")
    assert_stays(world, 1)
    assert registers(world, "a") == 1


def test_what_is_counted_after_an_expiry_stays_when_a_part_comes_that_died_later() -> None:
    """The first part has expired, and is not dead yet, because the clock of b is slow. That of c is dead already."""
    world = World("abc", offsets={"b": -150})
    world.link("a", "b")
    world.run(100)
    add(world, "a", ttl_ms=400)
    world.run(50)
    add(world, "c", ttl_ms=400)
    world.run(370)
    assert add(world, "a", ttl_ms=60_000) == 1
    world.run(40)
    world.link("a", "c")
    assert_stays(world, 1)


def test_what_was_counted_during_a_long_split_stays_when_the_counter_of_the_other_side_expires() -> None:
    """Node a began a second counter after its first one had expired. By now it has forgotten the first one."""
    world = World("ab")
    add(world, "a", ttl_ms=300)
    world.run(100)
    add(world, "b", ttl_ms=3_000)
    world.run(2_600)
    add(world, "a", delta=10, ttl_ms=60_000)
    world.run(600)
    world.link("a", "b")
    assert_stays(world, 10)


def test_each_part_lives_until_its_own_expiry() -> None:
    world = World("ab")
    add(world, "a", ttl_ms=1_000)
    add(world, "b", delta=10, ttl_ms=2_000)
    world.link("a", "b")
    world.run(100)
    assert sums(world) == [11, 11]
    world.run(1_100)
    assert sums(world) == [10, 10]
    assert add(world, "a") == 11  # it joins, and so it expires with the other part
    world.run(1_000)
    assert sums(world) == [None, None]


def test_a_node_needs_one_register_although_others_prolong_the_counter_all_the_time() -> None:
    """A window that slides: each request counts, and gives the counter its `ttl` anew."""
    world = World("ab")
    world.link_all()
    for number in range(100):
        name = "ab"[number % 2]
        add(world, name, ttl_ms=2_000)
        world.touch(name, "hits", 2_000)
        world.step(10)
        if number % 3 == 0:
            world.carry()
    world.run(100)
    assert (sums(world), registers(world, "a")) == ([100, 100], 2)


def test_an_expiry_that_is_given_during_a_long_split_holds_for_those_that_missed_it() -> None:
    """`INCR` and `EXPIRE`, as many clients of Redis limit rates. Otherwise the limit would never end."""
    world = World("ab")
    world.link_all()
    add(world, "a"), add(world, "b")
    world.run(100)
    world.cut("a", "b")
    world.touch("a", "hits", 300)
    add(world, "b")
    world.run(5 * FAST.min_dead_age_ms)
    world.calm()
    assert sums(world) == [None, None]
    assert add(world, "b") == 1
    world.run(5 * FAST.min_dead_age_ms)
    assert (sums(world), registers(world, "a")) == ([1, 1], 1)


def test_a_number_that_was_set_for_ever_is_not_ended_by_those_who_had_not_heard_of_it() -> None:
    world = World("ab")
    world.put("a", "hits", 1_000)
    world.run(10)
    add(world, "a", delta=50)
    add(world, "b", ttl_ms=500)
    world.link_all()
    world.run(100)
    assert sums(world) == [1_051, 1_051]
    for _ in range(60):
        world.run(50)
        assert set(sums(world)) <= {1_051, 1_050}
    assert sums(world) == [1_050, 1_050]
    assert add(world, "b", ttl_ms=500) == 1_051
    world.run(1_000)
    assert sums(world) == [1_051, 1_051]


def test_a_set_that_ends_several_registers_is_reported_once() -> None:
    """A message that names a key twice is refused, and the link is closed."""
    world = World("ab")
    add(world, "b"), world.run(10)
    parts = [(register_key("hits", number), entry) for number, entry in enumerate(world["b"].table.entries.values(), 1)]
    parts += [(register_key("hits", 2), parts[0][1])]
    world.put("a", "hits", 0)
    outcome = world["a"]._components.anti_entropy._offers(None, parts, world.reading("a"), None)
    assert (outcome.gone, outcome.newer) == ([], ["hits"])


def test_a_number_that_was_set_is_continued() -> None:
    world = World("ab")
    world.link_all()
    world.put("a", "hits", 5)
    world.run(100)
    add(world, "a"), add(world, "b")
    world.run(100)
    assert sums(world) == [7, 7]
    world.put("b", "hits", "40")  # as Redis clients write it
    world.run(100)
    assert (add(world, "a"), *sums(world)) == (41, 41, "40")


@pytest.mark.parametrize("value", ["x", 1.5, True, "1.5", "007", None])
def test_nothing_is_added_to_what_is_no_whole_number(value: object) -> None:
    world = World("a")
    world.put("a", "hits", value)
    with pytest.raises(TypeError, match="'hits' holds no whole number"):
        add(world, "a")
    assert world.get("a", "hits") == value
    world.check()


def test_a_counter_has_64_bits() -> None:
    world = World("a")
    add(world, "a", delta=(1 << 63) - 1)
    with pytest.raises(OverflowError, match="64 bits"):
        add(world, "a")
    assert sums(world) == [(1 << 63) - 1]


@pytest.mark.parametrize("removal", ["delete", "set", "clear", "namespace"])
def test_a_removal_also_ends_what_was_added_later_by_a_node_that_had_not_heard_of_it(removal: str) -> None:
    world = World("ab")
    world.link_all()
    key = "page:hits"
    add(world, "a", key), add(world, "b", key)
    world.run(100)
    world.cut("a", "b")
    world.run(10)
    if removal == "delete":
        world.delete("a", key)
    elif removal == "set":
        world.put("a", key, 0)
    elif removal == "clear":
        world["a"].operations.clear(world.reading("a"))
    else:
        world["a"].operations.clear_namespace("page", world.reading("a"))
    world.run(10)
    assert add(world, "b", key) == 3
    assert add(world, "a", key) == 1
    world.calm()
    assert sums(world, key) == [1, 1]
    assert add(world, "b", key) == 2


def test_what_was_begun_after_a_removal_stays_when_that_arrives() -> None:
    world = World("ab")
    world.delete("a", "hits")
    world.run(10)
    add(world, "b")
    world.calm()
    assert sums(world) == [1, 1]


def test_a_counter_expires_with_all_that_joined_it_and_begins_again() -> None:
    world = World("ab")
    world.link_all()
    add(world, "a", ttl_ms=1_000)
    world.run(100)
    add(world, "b", ttl_ms=60_000)  # it has an expiry already
    world.run(100)
    assert sums(world) == [2, 2]
    world.run(1_000)
    assert sums(world) == [None, None]
    assert add(world, "b") == 1
    world.run(3 * FAST.min_dead_age_ms)
    assert sums(world) == [1, 1]
    assert registers(world, "a") == 1


def test_an_expiry_that_another_node_gives_it_holds_for_all_parts() -> None:
    """`INCR` and `EXPIRE` of a Redis client, while another node adds to the counter without an expiry."""
    world = World("ab")
    world.link_all()
    add(world, "a")
    world.run(50)
    world.touch("a", "hits", 1_000)
    add(world, "b")
    world.run(100)
    assert sums(world) == [2, 2]
    world.run(1_000)
    assert sums(world) == [None, None]


def test_a_touch_that_comes_after_the_expiry_moves_no_clock() -> None:
    """The part is dead, and the touch would let it live for an hour. The next increment comes after its end."""
    world = World("abc", tuning=replace(FAST, gc_hold_ms=100))
    world.link_all()
    add(world, "a", ttl_ms=500)
    world.run(100)
    world.cut_off("b")
    expires = world.wall_ms("b") + 3_600_000
    assert world["b"].operations.touch("hits", expires, world.reading("b"))
    world.run(1_000)
    world.link_all()
    world.run(40)
    assert [add(world, "a"), add(world, "b")] == [1, 1]
    world.run(100)
    assert sums(world) == [2, 2, 2]
    assert all(world[name].map.clock.last >> 16 <= world.wall_ms(name) + FAST.max_drift_ms for name in "ab")


def test_a_part_that_expired_by_a_wrong_clock_moves_no_other_clock() -> None:
    world = World("a")
    add(world, "a", ttl_ms=3_600_000)
    stored, [(register, part)] = world["a"].map, world["a"].table.entries.items()
    stored.offer(register, (*part[:STATE], DEAD, None), world.reading("a"), None)
    assert add(world, "a") == 1
    assert sums(world) == [1]
    assert stored.clock.last >> 16 <= world.wall_ms("a") + FAST.max_drift_ms


def test_a_touch_prolongs_all_parts() -> None:
    world = World("ab")
    world.link_all()
    add(world, "a", ttl_ms=1_000), add(world, "b", ttl_ms=1_000)
    world.run(100)
    assert world.touch("b", "hits", 5_000)
    world.run(2_000)
    assert sums(world) == [2, 2]
    assert add(world, "a") == 3


def test_counters_are_never_evicted() -> None:
    world = World("ab", maxsize=3)
    world.link_all()
    add(world, "a")
    world.put("a", "free", 10)
    add(world, "a", "free", -1)
    for number in range(20):
        world.put("a", f"k{number}", "x")
        world.run(10)
    world["a"].operations.evict_all(world["a"].table.keys(), world.reading("a"))
    assert sums(world) == [1, 1]
    assert sums(world, "free") == [9, 9]


def test_a_number_that_was_evicted_is_still_counted() -> None:
    world = World("ab")
    world.link_all()
    for key in ("hits", "text"):
        world.put("b", key, 100 if key == "hits" else "none")
        world.run(20)
        assert world["a"].operations.evict(key, world.reading("a"))
    assert world["a"].table.visible("hits") is None
    add(world, "b")
    world.run(50)
    assert sums(world) == [101, 101]
    assert add(world, "a") == 102
    with pytest.raises(TypeError):
        add(world, "a", "text")
    world.calm()
    assert sums(world) == [102, 102]


def test_what_a_process_had_sent_stays_when_it_ends() -> None:
    world = World("ab")
    world.link_all()
    add(world, "a", delta=5)
    world.run(100)
    world.add("a")  # a new process, which is empty
    world.calm()
    assert add(world, "a") == 6
    world.run(100)
    assert sums(world) == [6, 6]


def test_registers_that_rest_are_folded_into_one_also_by_two_nodes_at_once() -> None:
    world = World("abc", tuning=replace(FAST, fold_ms=10_000))
    for _ in range(5):
        for name in "abc":
            add(world, name)
            world.calm()
            world.add(name)
        world.calm()
    assert registers(world, "a") == 15
    world.run(11_000)
    world.cut_off("c")
    assert add(world, "a", delta=49) == add(world, "c", delta=49) == 64  # one of the sums at which they fold
    world.calm()
    assert sums(world) == [113, 113, 113]
    assert [registers(world, name) for name in "abc"] == [3, 3, 3]


def test_a_process_does_not_add_to_a_register_that_may_have_been_folded() -> None:
    world = World("ab", tuning=replace(FAST, fold_ms=10_000))
    world.link_all()
    add(world, "a")
    world.run(6_000)
    add(world, "a")
    assert registers(world, "a") == 2
    world.run(5_000)
    assert add(world, "b", delta=62) == 64
    world.run(100)
    assert (sums(world), registers(world, "a")) == ([64, 64], 3)
    assert add(world, "a") == 65


def test_a_new_process_folds_nothing_because_it_may_lack_registers() -> None:
    world = World("ab", tuning=replace(FAST, fold_ms=10_000))
    world.link_all()
    add(world, "a")
    world.run(11_000)
    world.add("b")
    world.calm()
    assert add(world, "b", delta=63) == 64
    assert registers(world, "b") == 2
    world.run(FAST.min_dead_age_ms + 100)
    assert add(world, "b", delta=64) == 128
    world.run(100)
    assert (sums(world), registers(world, "a")) == ([128, 128], 2)
    assert world.held("a", register_key("hits", 0)) is not None


def test_a_delete_that_is_forgotten_is_not_undone_by_a_process_that_was_cut_off() -> None:
    """It missed the delete, and the others forgot that as soon as they had heard it out."""
    world = World("ab", tuning=replace(FAST, log_records=4))
    world.link_all()
    add(world, "b", delta=100)
    world.run(100)
    world.cut("a", "b")
    world.delete("a", "hits")
    world.run(2 * FAST.min_dead_age_ms)
    world.link("a", "b")
    add(world, "b")
    world.calm()
    world.run(3 * FAST.min_dead_age_ms)
    assert sums(world) == [1, 1]


def test_subscribers_hear_of_the_sum_and_of_no_register() -> None:
    world = World("ab")
    world.link_all()
    add(world, "a"), add(world, "a", ttl_ms=1)
    world.run(100)
    world.delete("b", "hits")
    world.run(100)
    for name in "ab":
        reported = [(change.kind, change.key, change.entry[-1]) for change in world.changes(name)]
        assert reported[-2][:2] == ("set", "hits")
        assert reported[-2][2] == 2
        assert reported[-1][:2] == ("deleted", "hits")


def test_a_counter_that_survives_a_clear_is_reported_again_with_its_sum() -> None:
    """Lookups have missed it for a moment, and a near cache that had looked then kept the miss."""
    world = World("ab")
    world.link_all()
    world.run(60)
    clear_version = world["a"].operations.clear(world.reading("a"))
    world.now_ms += 1
    world.put("b", "hits", 5), add(world, "b"), add(world, "b", key="others")
    world["b"].map.raise_clear_version(clear_version)
    assert world["b"].table.visible("hits") is None
    world.run(100)
    reported = [(change.kind, change.key, change.entry[-1]) for change in world.changes("b")]
    assert reported == [("set", "hits", 5), *[("set", "hits", 6), ("set", "others", 1)] * 2]


def test_a_touch_of_a_counter_is_reported_to_nobody() -> None:
    world = World("ab")
    world.link_all()
    world.put("a", "hits", 5, 1_000), add(world, "a"), add(world, "b")
    world.run(100)
    count = len(world.changes("a"))
    world.touch("a", "hits", 5_000)
    world.run(100)
    assert len(world.changes("a")) == count


def test_a_counter_shows_its_expiry() -> None:
    world = World("a")
    add(world, "a", ttl_ms=500)
    entry = world["a"].operations.entry("hits", world.reading("a"))
    assert entry is not None
    assert entry[EXPIRES] == world.wall_ms("a") + 500


def test_an_interrupted_change_is_repaired() -> None:
    world = World("a")
    add(world, "a", delta=2), world.put("a", "free", 5), add(world, "a", "free")
    world["a"].map.counters.hide_sums(["hits"])
    world["a"]._state.dirty_ns = 0
    world["a"]._state.rebuild()
    assert (sums(world), sums(world, "free")) == ([2], [6])
    assert add(world, "a") == 3


def test_a_counter_that_is_begun_anew_after_a_clear_is_not_reported_as_deleted() -> None:
    """The increment comes before the number that was cleared is forgotten."""
    world = World("ab")
    world.link_all()
    world.run(400, 25)
    world.put("b", "hits", 5)
    world.step(1)
    world["a"].operations.clear(world.reading("a"))
    add(world, "a")
    world.run(500)
    reported = [(change.kind, change.entry[-1]) for change in world.changes("b")]
    assert reported[-1] == ("set", world.get("b", "hits")) == ("set", 1)


def test_a_number_that_is_due_when_it_comes_ends_a_counter_once() -> None:
    world = World("abc", seed=0)
    world.link_all()
    world.run(50, 25)
    add(world, "a")
    world.carry()
    world.put("c", "hits", 5, ttl_ms=20)
    world.step(20)
    world.run(500, 20)
    assert [change.kind for change in world.changes("b")] == ["set", "expired"]


def test_a_sum_of_more_than_64_bits_is_no_other_number() -> None:
    """Both increments were allowed. The next one returned 1, and so did lookups."""
    world, half = World("ab"), 1 << 62
    add(world, "a", delta=half), add(world, "b", delta=half)
    world.calm()
    with pytest.raises(CounterError):
        add(world, "a")
    assert sums(world) == [2 * half, 2 * half]
    assert add(world, "a", delta=-half) == half


def test_what_has_expired_does_not_come_back_with_the_next_increment() -> None:
    """It has not died yet, because the clock of another node is behind. The number that was set has no expiry."""
    world = World("abc", offsets={"c": -150})
    world.link("a", "c")
    world.put("a", "hits", 5)
    world.run(50)
    add(world, "c")
    add(world, "b", delta=100, ttl_ms=500)
    world.link_all()
    world.run(560)
    assert add(world, "b") == 7
    world.run(500)
    assert sums(world) == [7, 7, 7]


def test_a_counter_that_cannot_be_repairs_nothing() -> None:
    """The repair of 100,000 keys takes a second."""
    world = World("a")
    world["a"]._state.rebuild = pytest.fail  # type: ignore[method-assign, assignment]
    with pytest.raises(KeyTypeError):
        world["a"].operations.add(((((1,),),),), 1, 0, world.reading("a"))


def test_a_repair_reports_nothing_of_counters_that_did_not_change() -> None:
    world = World("a")
    add(world, "a")
    world.run(10)
    world.events["a"].clear()
    world["a"]._state.dirty_ns = 0
    world["a"]._state.rebuild()
    world.run(10)
    assert world.changes("a") == []


@pytest.mark.parametrize(("before_ms", "after_ms"), [(500, 5_000), (0, 500)])
@pytest.mark.parametrize("first", ["the touch", "the increment"])
def test_a_touch_reaches_a_counter_that_another_node_adds_to(before_ms: int, after_ms: int, first: str) -> None:
    """With `INCR` on one node and `EXPIRE` on another, the limit of a client never ended."""
    world = World("abc")
    world.link_all()
    add(world, "b", delta=40, ttl_ms=before_ms)
    world.run(50)
    add(world, "b")
    if first == "the increment":
        world.pump("b", "a")
    world.touch("a", "hits", after_ms)
    world.run(after_ms - 100)
    assert sums(world) == [41, 41, 41]
    world.run(200)
    assert sums(world) == [None, None, None]


@pytest.mark.parametrize("fails", [True, False])
def test_a_deleted_counter_stays_away_while_its_number_is_loaded_again(fails: bool) -> None:
    world = World("ab")
    world.link_all()
    add(world, "a"), add(world, "b")
    world.run(100)
    world.delete("a", "hits")
    reading = world.reading("a")
    as_of = world["a"].operations.began("hits", reading)
    assert world["a"].operations.announce("hits", reading.wall_ms + 3_000, reading)
    world.run(200)
    assert sums(world) == [None, None]
    if fails:
        world["a"].operations.announce("hits", world.wall_ms("a"), world.reading("a"))
    else:
        assert world["a"].operations.put_loaded("hits", 100, 0, as_of, world.reading("a"))
    world.run(2_000)
    assert sums(world) == [None if fails else 100] * 2


def test_a_load_that_fails_ends_no_counter_that_others_have_begun_meanwhile() -> None:
    world = World("ab")
    world.link_all()
    add(world, "b", delta=5)
    reading = world.reading("a")
    assert world["a"].operations.announce("hits", reading.wall_ms + 100, reading)
    world.run(50)
    assert_stays(world, 5)


def test_a_disk_that_drops_a_number_takes_nothing_from_its_counter() -> None:
    world = World("a", maxsize=2)
    world["a"].persistence.keep_evicted(lambda key, entry: True)
    world.put("a", "hits", 5)
    world.put("a", "x", 1), world.put("a", "y", 1)
    assert add(world, "a") == 6
    assert world["a"].persistence.drop_ghosts(["hits"], world.reading("a")) == 0
    assert sums(world) == [6]


def test_after_a_touch_an_increment_leaves_no_difference() -> None:
    """Its writer took the expiry of the number that was set, and others kept a later one. So they compared again."""
    world = World("ab")
    world.link_all()
    world.put("a", "hits", 5)
    world.run(50)
    add(world, "a"), add(world, "b")
    world.run(50)
    world.touch("b", "hits", 60_000)
    world.run(50)
    add(world, "a")
    world.run(50)
    assert sums(world) == [8, 8]
    assert world["a"].report.digest() == world["b"].report.digest()


def test_a_node_that_missed_that_a_counter_would_end_does_not_begin_it_again() -> None:
    """With `INCR` after `EXPIRE`, the others forgot the expiry early. Then the counter was there for ever."""
    world = World("abc")
    world.link_all()
    add(world, "a"), add(world, "b")
    world.run(100)
    world.cut_off("c")
    add(world, "c", delta=10)
    world.touch("a", "hits", 500)
    world.run(50)
    add(world, "a"), add(world, "b")
    world.run(3_000)
    world.link_all()
    world.run(1_500)
    assert sums(world) == [None, None, None]


def test_an_increment_does_not_go_to_a_register_that_a_clear_has_yet_to_remove():
    world = linked()
    world["a"].operations.add("c", 100, 0, world.reading("a"))
    world.carry()
    world["b"].operations.clear(world.reading("b"))
    world["b"].operations.add("c", 1, 0, world.reading("b"))
    lwwmap, own = world["a"].map, world["b"].map.counters.counting["c"]
    lwwmap.raise_clear_version(world["b"].map.context.clear_version)
    lwwmap.offer(own, world.held("b", own), world.reading("a"), None)
    world["a"].operations.add("c", 1, 0, world.reading("a"))
    world.calm()
    assert world.get("a", "c") == world.get("b", "c") == 2
