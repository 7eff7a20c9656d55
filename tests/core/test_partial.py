"""A partial replica holds only some keys. It hears of every write, and asks a full one for what it does not hold."""

from __future__ import annotations

from dataclasses import replace

import pytest

from crdtcache.core.clock import Reading
from crdtcache.core.codec import decode, encode, frame
from crdtcache.core.entry import DEAD, EXPIRES, STATE, VALUE, Entry, Key, live_entry
from crdtcache.core.map import partial
from crdtcache.core.map.recovery import recover
from crdtcache.core.map.slices import make_slice
from crdtcache.core.map.spaces import space_key
from crdtcache.core.messages import Answer, Gone, Question
from crdtcache.tuning import Tuning
from tests.core.world import FAST, HOUR_MS, World

QUIET = replace(FAST, compare_ms=HOUR_MS, compare_remote_ms=HOUR_MS, log_records=1_000)


def beside(names: str = "ab") -> World:
    """`a` and the others are full. `p` was told to be partial. All are connected."""
    world = World(names, tuning=QUIET)
    world.add("p", partial=True)
    world.link_all()
    world.run(200)
    return world


def sent(world: World, source: str, message: Question | Answer) -> Question | Answer:
    """The message as it arrives."""
    _, [told], _ = decode(frame(0, [encode(message)]), world[source].limits)
    assert isinstance(told, Question | Answer)
    return told


def ask(world: World, key: Key, of: str = "a") -> object:
    """What `p` learns of `key` from another node: the value, or None."""
    asked = sent(world, "p", world["p"].question(key))
    assert isinstance(asked, Question)
    told = sent(world, of, world[of].answer(asked, world.reading(of)))
    assert isinstance(told, Answer)
    return value(world["p"].learn(key, told, world.reading("p")))


def value(entry: Entry | None) -> object:
    return entry[VALUE] if entry is not None else None


def test_it_stores_no_writes_of_keys_that_nobody_uses_here() -> None:
    world = beside()
    world.put("a", "k", 1)
    world.run(50)
    assert world.get("b", "k") == 1
    assert not world["p"].store.entries
    assert world["p"].has_seen(world["a"].written)


def test_it_asks_for_a_key_and_then_hears_of_each_change() -> None:
    world = beside()
    world.put("a", "k", 1)
    world.run(50)
    assert ask(world, "k") == 1
    world.put("b", "k", 2)
    world.run(50)
    assert world.get("p", "k") == 2
    world.delete("a", "k")
    world.run(50)
    assert world.get("p", "k") is None


def test_it_may_ask_for_many_keys_at_once() -> None:
    """The answers were made at once. They were more than may wait for a link, so each full member closed its own."""
    world = World("ab", tuning=Tuning())
    world.add("p", partial=True)
    world.link_all()
    for number in range(200):
        world.put("a", number, "x" * 30_000)
    world.run(500, 100)
    assert all(world["p"].bring(number, world.reading("p")) for number in range(200))
    world.run(200)
    assert len(world.visible("p")) == 200
    assert not world["a"].stats()["links_broken"]


def test_it_is_told_of_removals_that_are_in_no_log() -> None:
    world = beside()
    world.put("a", "k", "old")
    world.run(100)
    assert ask(world, "k") == "old"
    world.inject("b", "a", Gone([("k", *world["a"].written)]))
    world.run(100)
    assert world.get("a", "k") is None
    assert world.get("p", "k") is None


def test_it_is_told_if_its_touch_came_too_late() -> None:
    """The entry had died on all others. This node alone went on showing it, until the end of the new lease."""
    world = beside()
    world.put("a", "k", 1, ttl_ms=100)
    world.run(50)
    assert ask(world, "k") == 1
    world.run(40)
    assert world.touch("p", "k", 0)
    for _ in range(5):  # the touch is on its way
        world.step(10)
    assert world.held("a", "k")[STATE] == DEAD  # type: ignore[index]
    world.run(100)
    assert [world.get(name, "k") for name in "abp"] == [None] * 3


def test_it_asks_again_for_what_expired_here_while_others_touched_it() -> None:
    """After a short cut it took the entry for expired, for as long as it held the dead one: two minutes."""
    world = beside()
    world.put("a", "k", 1, ttl_ms=100)
    for name in "ab":
        world[name].add("n", 1, world.wall_ms(name) + 100, world.reading(name))
    world.run(50)
    assert [ask(world, key) for key in "kn"] == [1, 2]
    world.cut_off("p")
    assert all(world.touch("a", key, 0) for key in "kn")
    world.run(150)
    assert world.held("p", "k")[STATE] == DEAD  # type: ignore[index]
    world.link_all()
    world.run(100)
    assert not any(map(world["p"].holds, "kn"))
    assert [ask(world, key) for key in "kn"] == [1, 2]


def test_it_keeps_no_answer_of_a_node_that_is_behind() -> None:
    world = beside()
    world.put("a", "k", "old")
    world.run(50)
    world.cut("a", "b")
    world.put("a", "k", "new")
    world.carry(("a", "p"))
    assert ask(world, "k", of="b") == "old"
    assert world.get("p", "k") is None
    assert ask(world, "k") == "new"
    assert world.get("p", "k") == "new"


def test_it_keeps_no_answer_of_a_partial_node_that_may_have_missed_a_write() -> None:
    world = beside()
    other = world.add("q", partial=True)
    world.run(10)
    world.put("q", "k", "old")
    partial.take_over(other.map, {world["a"].origin: other.map.clock.last + 1}, world.reading("q"))
    asked = sent(world, "p", world["p"].question("k"))
    assert isinstance(asked, Question)
    told = sent(world, "q", other.answer(asked, world.reading("q")))
    assert isinstance(told, Answer)
    assert told.behind


def test_an_answer_that_is_newer_than_all_that_was_forgotten_is_kept() -> None:
    """The full node never hears of the forgotten write: its writer took a new origin, and holds the newer one."""
    world = beside("abq")
    world.put("q", "k", "old")
    world.carry(("q", "b"))
    world.cut_off("q")
    world["b"].map.become_partial()
    world["b"].evict("k", world.reading("b"))
    world.step()  # the next write is later
    world.put("a", "k", "new")
    asked = world["b"].question("k")
    assert any(world["a"].map.context.reach(origin) < stamp for origin, stamp in asked.forgotten)
    told = world["a"].answer(asked, world.reading("a"))
    assert value(world["b"].learn("k", told, world.reading("b"))) == "new"
    assert world.get("b", "k") == "new"


def test_it_keeps_no_answer_that_a_write_has_overtaken() -> None:
    world = beside()
    world.put("a", "k", "old")
    world.run(50)
    told = world["a"].answer(world["p"].question("k"), world.reading("a"))
    world.put("a", "k", "new")
    world.run(50)
    assert value(world["p"].learn("k", told, world.reading("p"))) == "new"
    assert world.get("p", "k") == "new"


def test_it_keeps_no_answer_that_is_older_than_the_rows_it_took_over() -> None:
    world = beside()
    world.put("a", "k", "old")
    world.run(100)
    asked = sent(world, "p", world["p"].question("k"))
    assert isinstance(asked, Question)
    told = sent(world, "a", world["a"].answer(asked, world.reading("a")))
    assert isinstance(told, Answer)
    partial.take_over(world["p"].map, {world["b"].origin: world["b"].map.clock.last + 1}, world.reading("p"))
    assert value(world["p"].learn("k", told, world.reading("p"))) == "old"
    assert "k" not in world["p"].store.entries


def test_a_late_write_does_not_return_in_the_place_of_a_forgotten_one() -> None:
    world = beside()
    world.cut("b", "p")
    world.cut("a", "b")
    world.put("b", "k", "old")
    world.step(50)
    world.put("a", "k", "new")
    world.run(50)
    assert ask(world, "k") == "new"
    world["p"].evict("k", world.reading("p"))
    world.link_all()
    world.run(300)
    assert [world.get(name, "k") for name in "ab"] == ["new", "new"]
    assert world.get("p", "k") is None


def test_counters_are_learned_whole() -> None:
    world = beside()
    for name in "abba":
        world[name].add("hits", 1, 0, world.reading(name))
    world.run(50)
    assert not world["p"].store.entries
    assert ask(world, "hits") == 4
    world["p"].add("hits", 1, 0, world.reading("p"))
    world["b"].add("hits", 1, 0, world.reading("b"))
    world.run(50)
    assert [world.get(name, "hits") for name in "abp"] == [6, 6, 6]
    world.check()


def test_an_increment_of_an_unknown_counter_hides_no_other_increments() -> None:
    world = beside()
    world["a"].add("hits", 5, 0, world.reading("a"))
    world.run(50)
    for _ in range(3):
        world["p"].add("hits", 1, 0, world.reading("p"))
    assert len(world["p"].store.entries) == 1
    assert world["p"].store.shown("hits") is None  # so a lookup asks
    assert not world["p"].holds("hits")
    world.run(50)
    assert ask(world, "hits") == 8
    assert value(world["p"].store.shown("hits")) == 8
    world["b"].add("hits", 1, 0, world.reading("b"))
    world.run(50)
    assert [world.get(name, "hits") for name in "abp"] == [9, 9, 9]
    world.check()


def test_a_counter_is_shown_whole_if_the_answer_may_be_old() -> None:
    world = beside()
    world["a"].add("hits", 5, 0, world.reading("a"))
    world.run(50)
    world["p"].add("hits", 1, 0, world.reading("p"))
    world.cut("a", "b")
    world["a"].add("hits", 1, 0, world.reading("a"))
    world.carry(("a", "p"))
    assert ask(world, "hits", of="b") in (5, 6)  # not 1
    assert world["p"].store.shown("hits") is None
    assert ask(world, "hits") == 7


def test_a_counter_that_was_deleted_before_its_increment_was_confirmed_stays_away() -> None:
    world = beside()
    p = world["p"]
    p.add("hits", 1, 0, world.reading("p"))
    world.carry(("p", "a"))
    deleted, _ = world["a"].delete("hits", world.reading("a"))
    partial.take_over(p.map, {deleted.origin: deleted.stamp}, world.reading("p"))
    assert ask(world, "hits") is None
    world.run(500)
    assert [world.get(name, "hits") for name in "abp"] == [None, None, None]


def test_a_touch_arrives_though_the_answer_may_be_old_and_is_not_kept() -> None:
    """After the crash of a full node, all answers may be old for long. So sessions ended although they were used."""
    world = beside()
    p = world["p"]
    stamp, _ = world.put("a", "session", 1, ttl_ms=1_000)
    world["a"].add("hits", 5, world.wall_ms("a") + 1_000, world.reading("a"))
    world.run(50)
    p.map.absent.forgotten[7] = stamp + 1  # of a process that has ended, and only `p` had heard of this write
    for seconds in (60, 90):
        expires = world.wall_ms("p") + seconds * 1_000
        for key, expected in (("session", 1), ("hits", 5)):
            told = sent(world, "a", world["a"].answer(p.question(key), world.reading("a")))
            assert isinstance(told, Answer)
            assert value(p.learn(key, told, world.reading("p"), expires)) == expected
            assert not p.holds(key)
        world.run(50)
        for name in "ab":
            for key, expected in (("session", 1), ("hits", 5)):
                entry = world[name].entry(key, world.reading(name))
                assert entry is not None
                assert (entry[VALUE], entry[EXPIRES]) == (expected, expires)
    world.delete("a", "session")
    world.run(50)
    assert ask(world, "session") is None
    world.run(1_000)
    assert not p.store.entries
    world.check()


def test_what_only_a_crashed_node_had_written_makes_no_answer_old_for_ever() -> None:
    """Nothing was kept any more, and each half second a counter got another register."""
    world = World("ab", tuning=replace(QUIET, gc_hold_ms=3_000))
    p = world.add("p", partial=True)
    world.link_all()
    world.put("a", "k", 1)
    world.run(200)
    world.put("b", "k", 2)
    world.carry(("b", "p"))
    world.cut_off("b")
    del world.nodes["b"]
    assert ask(world, "k") == 1
    assert not p.holds("k")  # "b" may only be cut off
    world.run(4_000, 50)
    assert ask(world, "k") == 1
    assert p.holds("k")


def test_who_was_only_cut_off_comes_back_with_writes_that_counted_as_lost() -> None:
    """The older value that was kept meanwhile stayed for ever."""
    world = World("ab", tuning=replace(QUIET, gc_hold_ms=3_000))
    p = world.add("p", partial=True)
    world.link_all()
    world.put("a", "changed", 1)
    world.put("a", "deleted", 1)
    world.run(200)
    world.put("b", "changed", 2)
    world.delete("b", "deleted")
    world.carry(("b", "p"))
    world.cut_off("b")
    world.run(4_000, 50)
    assert [ask(world, key) for key in ("changed", "deleted")] == [1, 1]
    assert p.holds("changed")
    world.link_all()
    world.run(500)
    assert [ask(world, key) for key in ("changed", "deleted")] == [2, None]


def test_the_last_writes_of_a_process_that_was_replaced_do_not_count_as_lost_at_once() -> None:
    """They may be on their way to other full nodes for a moment."""
    world = beside()
    p, former = world["p"], world["b"].origin
    world.put("a", "k", 1)
    world.run(200)
    world.put("b", "k", 2)
    world.carry(("b", "p"))
    world.add("b")
    world.link("b", "p")
    world.carry()
    assert p.members.has_ended(former)
    assert not p.map.absent.lost


def test_a_hidden_entry_that_a_member_has_removed_is_not_shown_again() -> None:
    """Its delete may be forgotten before a touch of this node is confirmed. The value was shown for good."""
    world = beside()
    p = world["p"]
    for writer in "ap":
        stamp, origin = world.put(writer, writer, 1, ttl_ms=60_000)
        world.run(50)
        assert ask(world, writer) == 1
        world.touch("p", writer, 90_000)
        partial.take_over(p.map, {}, world.reading("p"))
        assert not p.holds(writer)
        asked = p.question(writer)
        assert dict(asked.forgotten)[origin] == stamp  # so a member that lacks it says that it is behind
        assert p.learn(writer, Answer(writer, asked.number, False, []), world.reading("p")) is None
        assert p.entry(writer, world.reading("p")) is None
    world.check()


def test_what_an_answer_has_told_is_not_lost_with_its_writer() -> None:
    """Only this node showed the value, for good."""
    world = World("ab", tuning=QUIET)
    world.add("p", partial=True)
    world.link_all()
    world.run(200)
    world.put("a", "k", 1)
    assert ask(world, "k") == 1
    world.cut_off("a")
    del world.nodes["a"]
    world.run(1_000)
    assert world.get("b", "k") == 1


def test_new_writes_that_it_does_not_store_are_news() -> None:
    world = beside()
    before = world["p"].map.replaced
    world.put("a", "k", 1)
    world.run(50)
    assert world["p"].map.replaced > before  # so its driver lets the link go on at once


def test_its_index_fits_into_memory_and_nobody_else_forgets() -> None:
    world = World("ab", tuning=QUIET)
    world.add("p", partial=True, max_bytes=20_000)
    world.link_all()
    world.run(200)
    for number in range(200):
        world.put("p", f"key {number}", None)
        world.run(10)
        assert world["p"].store.bytes <= 20_000
    world.run(3_000)
    assert len(world["p"].store.entries) < 100
    assert [len(world[name].store.entries) for name in "ab"] == [200, 200]
    assert world.get("p", "key 199") == world.get("p", "key 0") is None
    assert world["p"].entry("key 199", world.reading("p")) is not None
    assert ask(world, "key 0") is None
    assert world["p"].entry("key 0", world.reading("p")) is not None
    world.check()


def test_a_full_node_answers_with_a_delete_that_the_asker_has_missed() -> None:
    world = beside()
    world.put("a", "k", 1)
    world.delete("a", "k")
    told = world["a"].answer(world["p"].question("k"), world.reading("a"))
    assert [entry[STATE] for _, entry in told.entries] == [2]
    assert world["p"].learn("k", told, world.reading("p")) is None


# ---- links that come and go -----------------------------------------------------------------------------------------


def test_a_new_one_is_ready_at_once_without_any_entry() -> None:
    world = World("ab", tuning=QUIET)
    world.link_all()
    for number in range(100):
        world.put("a", f"key {number}", number)
    world.run(200)
    joined = world.add("p", partial=True)
    world.link_all()
    world.run(20)
    assert joined.caught_up()
    assert not joined.store.entries
    assert joined.has_seen(world["a"].written)
    assert ask(world, "key 7", of="b") == 7


def test_after_a_gap_that_no_log_fills_it_forgets_what_may_be_out_of_date() -> None:
    world = beside()
    world.tuning = replace(QUIET, log_records=8)
    world = World("ab", tuning=world.tuning)
    world.add("p", partial=True)
    world.link_all()
    world.put("a", "k", "old")
    world.run(100)
    assert ask(world, "k") == "old"
    world.cut_off("p")
    world.put("p", "mine", 1)
    for number in range(30):
        world.put("a", f"key {number}", number)
    world.put("a", "k", "new")
    world.run(100)
    assert world.get("p", "k") == "old"
    world.link_all()
    world.run(400)
    assert world.get("p", "k") is None
    assert world["p"].caught_up()
    assert [world.get(name, "mine") for name in "ab"] == [1, 1]
    assert ask(world, "k") == "new"
    assert world["a"].caught_up()
    world.check()


def test_it_forgets_what_a_full_one_has_changed_before_that_got_a_new_origin() -> None:
    """The clock of the full one was set back. Its log has nothing of what it did under the former origin."""
    world = World("", tuning=QUIET, corrected=True)
    world.add("p", partial=True)
    world.run(100)
    a = world.add("a")
    world.link_all()
    for key in ("deleted", "set"):
        world.put("p", key, "old")
    world.run(100)
    world.cut_off("p")
    world.delete("a", "deleted"), world.put("a", "set", "new")
    for _ in range(100):  # slowly: a jump would be ignored
        world.offset_ms["a"] += 5
        world.step()
    world.put("a", "ahead", 1)
    for _ in range(3):  # one link follows another, because it greets again
        world.link_all()
        world.run(300)
    assert a.stats()["begun_anew"] == 1
    assert [world.get("p", key) for key in ("deleted", "set")] == [None, None]
    assert [ask(world, key) for key in ("deleted", "set")] == [None, "new"]
    world.check()


def test_it_forgets_what_a_process_had_changed_that_only_a_disk_tells_of() -> None:
    """The next process does not adopt the context of the disk, for example because a part of that is damaged."""
    world = World("a", tuning=QUIET)
    world.add("p", partial=True)
    world.link_all()
    for key in ("deleted", "set"):
        world.put("p", key, "old")
    world.run(100)
    world.cut_off("p")
    world["a"].track()
    world.delete("a", "deleted"), world.put("a", "set", "new")
    saved = [(key, entry) for key, entry in world["a"].checkpoint().entries.items() if entry is not None]
    world.add("a").restore(saved, world.reading("a"))
    world.link_all()
    world.run(300)
    assert [world.get("p", key) for key in ("deleted", "set")] == [None, None]
    assert [ask(world, key) for key in ("deleted", "set")] == [None, "new"]
    world.check()


def test_a_later_clear_of_a_namespace_counts_even_if_its_own_one_is_still_unsent() -> None:
    world = beside()
    p = world["p"]
    world.cut_off("p")
    p.clear_space("page", world.reading("p"))
    world.run(10)
    later = world["a"].clear_space("page", world.reading("a"))
    partial.take_over(p.map, {world["a"].origin: later.stamp - 1}, world.reading("p"))
    p.map.offer(space_key("page"), world["a"].store.entries[space_key("page")], world.reading("p"), None)
    assert p.store.entries[space_key("page")][:2] == later


def test_a_new_node_gets_the_first_writes_from_others_and_the_last_ones_from_it() -> None:
    world = World("ab", tuning=replace(QUIET, log_records=8, keepalive_ms=2_000, silent_ms=6_000))
    world.add("p", partial=True)
    world.link("a", "p")
    world.run(100)
    for number in range(12):
        world.put("p", f"key {number}", number)
        world.run(20)
    world.cut("a", "p")
    world.put("p", "last", 1)
    world.link("b", "p")
    world.run(50)
    world.link("a", "b")
    world.run(1_000)
    assert world["b"].caught_up()
    assert [world.get(name, "last") for name in "ab"] == [1, 1]


def test_its_own_writes_arrive_after_its_log_was_cut() -> None:
    world = World("ab", tuning=replace(QUIET, log_records=8))
    world.add("p", partial=True)
    world.link_all()
    world.run(100)
    world.cut_off("p")
    for number in range(30):
        world.put("p", f"key {number}", number)
    world.link_all()
    world.run(1_000)
    for name in "ab":
        assert [world.get(name, f"key {number}") for number in range(30)] == list(range(30))
        assert world[name].caught_up()


@pytest.mark.parametrize("removal", ["a delete of the counter", "a number that is set", "a clear of the namespace"])
def test_it_keeps_its_origin_when_it_removes_what_it_has_just_written(removal: str) -> None:
    """Its log has a write without an entry. That is no loss, because the removal is known."""
    world = beside()
    p = world["p"]
    origin = p.origin
    p.add("page:hits", 1, 0, world.reading("p"))
    if removal == "a delete of the counter":
        world.delete("p", "page:hits")
    elif removal == "a number that is set":
        world.put("p", "page:hits", 7)
    else:
        world.put("p", "page:home", "old")
        p.clear_space("page", world.reading("p"))
    world.run(500)
    assert [world.get(name, "page:hits") for name in "ab"] == [7 if removal == "a number that is set" else None] * 2
    assert [world.get(name, "page:home") for name in "ab"] == [None, None]
    assert (p.origin, p.stats()["too_old"]) == (origin, 0)


def test_after_losing_some_of_its_writes_it_goes_on_under_a_new_origin() -> None:
    world = World("ab", tuning=replace(QUIET, log_records=8))
    p = world.add("p", partial=True, max_bytes=4_000)
    world.link_all()
    world.run(100)
    former = p.origin
    world.cut_off("p")
    for number in range(30):
        world.put("p", f"key {number}", number)
    for _ in range(3):  # one link follows another, because it greets again
        world.link_all()
        world.run(1_000)
    assert p.origin != former
    assert 5 < len(p.store.entries) < 20
    for name in "ab":
        assert world[name].store.entries.keys() == p.store.entries.keys()
        assert world[name].caught_up()
        assert not world[name].map.context.covers(*p.written._replace(origin=former))
    world.put("p", "next", 1)
    world.run(50)
    assert [world.get(name, "next") for name in "ab"] == [1, 1]
    world.check()


def test_a_partial_node_that_leaves_waits_for_one_answer_only() -> None:
    """It waited for the next context message, for half a second on average."""
    world = beside()
    world.put("p", "k", 1)
    assert not world["p"].hand_over(world.reading("p"))
    world.carry()
    assert world["p"].hand_over(world.reading("p"))


def test_it_fetches_a_key_from_a_member() -> None:
    world = beside()
    world.put("a", "k", 1)
    world.put("a", "page", b"x" * 5_000)
    world.run(100)
    for key, expected in (("k", 1), ("page", b"x" * 5_000), ("absent", None)):
        assert world["p"].bring(key, world.reading("p"))
        world.run(100)
        assert not world["p"].asks(key, world.reading("p"))
        assert world.get("p", key) == expected


def test_a_node_becomes_partial_when_its_keys_alone_do_not_fit() -> None:
    world = World("ab", tuning=QUIET)
    world.add("p", max_bytes=20_000)
    world.link_all()
    world.run(200)
    for number in range(200):
        world.put("a", f"key {number}", number)
        world.run(10)
        world.link_all()
    assert world["p"].partial
    assert world["p"].store.bytes <= 20_000
    assert world.get("p", "key 199") == 199
    assert world.get("p", "key 0") is None
    world.run(5_000)
    assert [len(world[name].store.entries) for name in "ab"] == [200, 200]
    assert world["p"].bring("key 0", world.reading("p"))
    world.run(50)
    assert world.get("p", "key 0") == 0
    world.check()


def with_300_keys(tuning: Tuning) -> World:
    """`a` has just written more keys than `p` has room for."""
    world = World("a", tuning=tuning)
    world.add("p", max_bytes=50_000)
    world.link_all()
    world.run(200)
    for number in range(300):
        world.put("a", f"key {number}", number)
    return world


def test_a_node_that_becomes_partial_forgets_the_keys_first_that_it_evicted_first() -> None:
    world = with_300_keys(QUIET)
    world.run(200)
    held = [int(str(key).removeprefix("key ")) for key in world["p"].store.entries]
    assert world["p"].partial
    assert min(held) == 300 - len(held)


def test_a_write_is_not_lost_when_the_keys_of_others_fill_the_memory_of_its_writer() -> None:
    world = with_300_keys(replace(QUIET, step_entries=512))
    world.put("p", "own", "value")
    world.carry(("a", "p"))  # in one frame, before `p` sends anything
    world.run(200)
    world.link_all()
    world.run(500)
    assert world["p"].partial
    assert world.get("a", "own") == "value"


def test_a_late_write_does_not_return_in_the_place_of_what_was_forgotten_before_the_node_became_partial() -> None:
    world = World("ab")
    world.put("b", "k", "old")
    world.run(10)
    world.delete("a", "k")
    while "k" in world["a"].store.entries:
        world.run(100)
    world["a"].map.become_partial()
    world["a"].map.offer("k", world["b"].store.entries["k"], world.reading("a"), None)
    assert world.get("a", "k") is None


def test_tombstones_alone_do_not_fill_the_memory_of_a_node_without_peers() -> None:
    world = World("a", tuning=QUIET, max_bytes=20_000)
    for number in range(300):
        world.delete("a", f"key {number}")
        world.run(10)
    assert world["a"].store.bytes <= 20_000
    world.put("a", "k", 1)
    assert world.get("a", "k") == 1


def test_a_partial_replica_that_becomes_full_is_filled_and_keeps_its_writes() -> None:
    world = beside()
    for number in range(50):
        world.put("a", f"key {number}", number)
    world.run(50)
    world.cut("a", "p")
    world.cut("b", "p")
    world.put("p", "own", 1)
    world["p"].become_full(None, world.reading("p"))
    world.link_all()
    world.run(3_000)
    assert not world["p"].partial
    assert [len(world[name].store.entries) for name in "abp"] == [51, 51, 51]
    world.delete("a", "key 0")
    world.run(50)
    assert world.get("p", "key 0") is None
    world.check()


def test_lookups_find_its_unsent_writes_once_it_is_full() -> None:
    """It had hidden them, because it did not know what others had written under these keys."""
    world = World("", tuning=replace(QUIET, log_records=8))
    p = world.add("p", partial=True)
    p.add("hits", 5, 0, world.reading("p"))
    world.put("p", "k", 1)
    p.evict("k", world.reading("p"))
    for number in range(8):  # more than are sent again
        world.put("p", number, number)
    assert [p.store.shown(key) for key in ("hits", "k")] == [None, None]
    p.become_full(None, world.reading("p"))
    world.run(20)
    assert [value(p.store.shown(key)) for key in ("hits", "k")] == [5, 1]
    world.check()


def test_a_full_replica_that_becomes_partial_gives_its_memory_back() -> None:
    world = beside("abc")
    for number in range(300):
        world.put("c", f"key {number}", number)
    world.run(50)
    world["c"].become_near(20_000)
    world.run(1_000)
    assert world["c"].store.bytes <= 20_000
    assert [len(world[name].store.entries) for name in "ab"] == [300, 300]
    assert ask(world, "key 0") == 0
    world.check()


def test_many_partial_members_hear_of_each_write_without_a_pull() -> None:
    names = [f"p{number}" for number in range(30)]
    world = World("ab", tuning=QUIET)
    for name in names:
        world.add(name, partial=True)
    world.link_all()
    world.run(500)
    world.put("p7", "k", 1)
    world.carry()
    assert {ask_of(world, name, "k") for name in names} == {1}
    world.put("p8", "k", 2)
    world.carry()
    assert {world.get(name, "k") for name in ("a", "b", *names)} == {2}
    assert not sum(world[name].stats()["pulls"] for name in names)


def test_partial_members_far_from_all_full_ones_hear_of_each_write_at_once_and_say_so() -> None:
    world = World("ab", tuning=QUIET)
    names = "pqrs"
    for name in names:
        world.add(name, partial=True, region="far")
    world.link_all()
    world.run(500)
    version = world.put("a", "k", 1)
    world["a"].ask_receipts(world.reading("a"))
    world.carry()
    assert len(world["a"].acknowledged(version)) == 5
    assert not sum(world[name].stats()["pulls"] for name in names)


def test_what_it_adds_to_a_counter_counts_after_a_clear_that_it_has_missed() -> None:
    """It was cut off, and the log was too short. Its earlier increment is removed everywhere."""
    world = beside()
    world.cut_off("p")
    world["p"].add("s:hits", 1, 0, world.reading("p"))
    world.step()
    world["a"].clear_space("s", world.reading("a"))
    for number in range(2 * QUIET.log_records):
        world.put("a", number, 1)
    world.link_all()
    world.carry()
    world["p"].bring("s:hits", world.reading("p"))
    world.carry()
    assert world.get("p", "s:hits") is None
    for total in (1, 2):
        world["p"].add("s:hits", 1, 0, world.reading("p"))
        world.carry()
        assert world.get("a", "s:hits") == total


def ask_of(world: World, name: str, key: Key) -> object:
    """What `name` learns of `key` from `a`."""
    answer = world["a"].answer(world[name].question(key), world.reading("a"))
    return value(world[name].learn(key, answer, world.reading(name)))


def test_a_full_replica_that_crashed_is_replaced_by_one_that_hears_of_all_later_writes() -> None:
    world = World("a", tuning=replace(QUIET, log_records=200, dots_per_origin=64, gc_hold_ms=1_000))
    for name in "pqr":
        world.add(name, partial=True)
    world.link_all()
    world.run(300)
    for number in range(1_000):
        world.put("q", f"key {number}", number)
        if not number % 50:
            world.run(20)
    for name in "pqr":
        world.cut("a", name)
    world.put("r", "last", 1)
    world["p"].become_full(None, world.reading("p"))
    for _ in range(30):  # until the former one is known to be down
        world.link("p", "q")
        world.link("p", "r")
        world.run(1_000)
    assert world["p"].caught_up()
    assert world.get("p", "last") == 1
    for number in range(500):
        world.put("q", "often", number)
        world.run(20)
    assert world.get("p", "often") == 499
    assert world["p"].stats()["dots"] == 0
    assert world["q"].caught_up()


def test_it_keeps_its_own_delete_until_others_have_it_even_when_memory_is_short() -> None:
    world = beside()
    for key in range(500):
        world.put("p", key, "x" * 100)
    world.run(1_000)
    world.delete("p", 7)
    held = world["p"].map
    held.store.max_bytes = held.store.bytes // 2
    partial.make_room(held, world.reading("p"), 200)
    assert held.store.entries[7][STATE] == DEAD
    world.run(100)
    assert world.get("a", 7) is None


def test_a_write_that_no_other_node_can_get_looks_at_few_keys_to_make_room(monkeypatch: pytest.MonkeyPatch) -> None:
    world = beside()
    world["p"].store.max_bytes = 50_000
    world.cut("p", "a")
    world.cut("p", "b")
    looks, owes = [], partial.owes
    monkeypatch.setattr(partial, "owes", lambda held, key: looks.append(key) or owes(held, key))
    for number in range(2_000):
        world.put("p", number, "text")
    assert len(world["p"].store.entries) < 500
    assert len(looks) < 3 * 2_000


def test_writes_that_others_lack_may_take_more_memory_beside_a_full_node() -> None:
    """A process lost each value above 8 MB that it wrote, and the rest of a burst."""
    world = beside()
    p = world["p"]
    p.become_near(20_000, 1_000_000)
    world.cut_off("p")
    for number in range(300):
        world.put("p", number, "x" * 1_000)
    assert len(p.store.entries) == 300
    world.link_all()
    world.run(1_000)
    assert [len(world[name].store.entries) for name in "ab"] == [300, 300]
    assert p.store.bytes <= 20_000
    world.check()


def test_a_large_value_stays_until_another_node_has_fetched_it() -> None:
    world = beside()
    p = world["p"]
    p.become_near(20_000, 10_000_000)
    world.put("p", "large", b"x" * 200_000)
    world.carry(("p", "a"), ("p", "b"))  # the write, without its value
    for number in range(300):
        world.put("p", number, "x" * 100)
    world.run(2_000)
    assert world.get("a", "large") == b"x" * 200_000
    assert p.store.bytes <= 20_000


def test_a_write_that_is_evicted_at_once_is_sent_all_the_same_and_found_again() -> None:
    """It was a miss in the process that had written it, for good, and its value was lost."""
    world = beside()
    world.put("p", "k", 1)
    assert world["p"].evict("k", world.reading("p"))
    assert world.get("p", "k") is None
    world.run(50)
    assert world.get("a", "k") == 1
    assert not world["p"].holds("k")
    assert ask(world, "k") == 1
    world.check()


def test_an_answer_that_is_under_way_does_not_remove_a_write_that_is_evicted() -> None:
    world = beside()
    asked = sent(world, "p", world["p"].question("k"))
    assert isinstance(asked, Question)
    told = sent(world, "a", world["a"].answer(asked, world.reading("a")))
    assert isinstance(told, Answer)
    world.put("p", "k", 1)
    world["p"].evict("k", world.reading("p"))
    world["p"].learn("k", told, world.reading("p"))
    world.run(50)
    assert world.get("a", "k") == 1


def test_writes_of_other_keys_do_not_spoil_a_load() -> None:
    """In a process beside a busy full node, most results of slow functions were not stored."""
    world = beside()
    p = world["p"]
    began = {key: p.began(key, world.reading("p")) for key in ("k", "changed")}
    for number in range(10_000):  # there are 4,096 shares of the keys
        world.put("a", number, 1)
        if not number % 500:
            world.run(20)
    world.put("a", "changed", 1)
    world.run(1_000)
    assert not p.store.entries
    assert not p.put_loaded("changed", "loaded", 0, began["changed"], world.reading("p"))
    assert p.put_loaded("k", "loaded", 0, began["k"], world.reading("p"))


def test_others_hear_of_a_load_after_a_delete_that_this_node_did_not_keep() -> None:
    """After an invalidation, each process of a host ran the slow function."""
    world = beside()
    world.put("a", "k", 1)
    world.delete("a", "k")
    world.run(50)
    assert ask(world, "k") is None
    assert world["p"].announce("k", world.wall_ms("p") + 10_000, world.reading("p"))
    world.run(50)
    assert world["a"].loads_elsewhere("k", world.reading("a"))
    assert world["a"].map.overwritten == 0


def test_a_load_ends_for_others_although_its_node_has_become_the_full_one_meanwhile() -> None:
    """Its origin is a new one since then. If the load had no result, callers on other nodes waited for 10 s."""
    world = beside()
    assert ask(world, "k") is None
    assert world["p"].announce("k", world.wall_ms("p") + 10_000, world.reading("p"))
    world.run(50)
    world["p"].become_full(None, world.reading("p"))
    world.run(50)
    world.link_all()
    world.run(500)
    assert world["a"].loads_elsewhere("k", world.reading("a"))
    assert world["p"].announce("k", world.wall_ms("p"), world.reading("p"))
    world.run(50)
    assert not world["a"].loads_elsewhere("k", world.reading("a"))


def test_nobody_waits_for_the_load_of_a_killed_process_to_which_no_link_is_needed() -> None:
    """Among many processes, its death is believed only after many seconds. Callers on other nodes waited for 10 s."""
    world = beside()
    assert world["p"].announce("k", world.wall_ms("p") + 10_000, world.reading("p"))
    world.run(50)
    world["a"].members.linked_anew({}, world.reading("a").mono_ns)
    assert world["a"].loads_elsewhere("k", world.reading("a"))
    world.cut("a", "p")
    world["a"].members.linked_anew({}, world.reading("a").mono_ns)
    assert not world["a"].loads_elsewhere("k", world.reading("a"))


def test_an_announced_load_that_loses_to_a_delete_is_no_lost_write() -> None:
    world = beside()
    world.delete("a", "k")
    assert world["b"].announce("k", world.wall_ms("b") + 10_000, world.reading("b"))
    world.run(50)
    assert [world[name].map.overwritten for name in "ab"] == [0, 0]


def test_it_keeps_its_own_delete_until_others_have_it_however_long_it_is_cut_off() -> None:
    world = World("a", tuning=replace(QUIET, gc_hold_ms=1_000))
    world.add("p", partial=True)
    world.link_all()
    world.put("p", "k", 1)
    world.run(200)
    assert world.get("a", "k") == 1
    world.cut_off("p")
    world.delete("p", "k")
    world.run(5_000)
    world.link_all()
    world.run(500)
    assert world.get("a", "k") is None
    world.run(2_000)
    assert world.held("p", "k") is None, "and then it is forgotten"


def test_its_first_write_is_not_dropped_while_only_partial_members_are_there() -> None:
    """They account for it, and hold nothing. The full node of their host has ended, and the next one is not ready."""
    world = World("", tuning=QUIET)
    for name in "pq":
        world.add(name, partial=True)
        world.put(name, f"of {name}", 1)
    world.run(200)
    world.link_all()
    world.run(500)
    world.add("a")
    world.link_all()
    world.run(500)
    assert [world.get("a", f"of {name}") for name in "pq"] == [1, 1]


def test_it_settles_with_a_partial_node_after_the_last_full_one_has_left() -> None:
    """While that was connected, it could have brought the writes that the log of the partial one had lost."""
    world = World("a", tuning=replace(QUIET, log_records=8))
    for name in "pq":
        world.add(name, partial=True)
    world.link("a", "q")
    world.run(200)
    for number in range(40):
        world.put("p", number, number)
    world.link("p", "q")
    world.run(100)
    assert not world["q"].has_seen(world["p"].written)
    world.cut("a", "q")
    world.run(2_000)
    assert world["q"].has_seen(world["p"].written)


def test_the_link_to_a_partial_node_stays_while_the_one_that_should_serve_it_is_silent() -> None:
    """Otherwise the two closed it and connected again, every few seconds until the silent one was declared gone."""
    world = World("", tuning=QUIET)
    world.add("far", region="us")
    world.add("near", region="eu")
    world.add("p", partial=True, region="eu")
    world.link("near", "p")
    world.link("far", "near")
    world.run(100)
    world.cut_off("near")
    world.link("far", "p")
    world.run(3 * QUIET.silent_ms)
    assert ("far", "p") in world.pipes


def test_an_interrupted_change_shows_no_value_that_may_be_out_of_date() -> None:
    world = beside()
    world.cut_off("p")
    world.put("p", "k", "mine")
    world["p"].add("hits", 1, 0, world.reading("p"))
    later = world["a"].map.clock.last + 1
    partial.take_over(world["p"].map, {world["a"].origin: later}, world.reading("p"))
    assert world.get("p", "k") is None
    recover(world["p"].map, 0)
    assert world.get("p", "k") is None
    assert world.get("p", "hits") is None


def test_its_own_write_is_found_while_all_others_may_be_behind() -> None:
    """A full node that was killed had some writes that no other node has."""
    world = beside()
    world.cut_off("p")
    world.put("a", "k", "old")
    world.run(10)
    world.put("p", "k", "mine")
    partial.take_over(world["p"].map, {777: world["p"].map.clock.last + 1}, world.reading("p"))
    assert ask(world, "k") == "mine"
    world.run(10)
    world.put("a", "k", "new")
    assert ask(world, "k") == "new"
    world.delete("a", "k")
    assert ask(world, "k") is None


def test_subscribers_are_told_of_each_value_that_a_gap_hides() -> None:
    """Also of an own write that still has to be sent. Another node may have deleted it meanwhile."""
    world = beside()
    world.put("a", "k", 1)
    world.run(50)
    ask(world, "k")
    world.cut_off("p")
    world.put("p", "own", 2)
    partial.take_over(world["p"].map, {world["a"].origin: world["a"].map.clock.last + 1}, world.reading("p"))
    world.step()
    told = [(change.kind, change.key) for change in world.changes("p")]
    assert told == [("set", "own"), ("evicted", "k"), ("evicted", "own")]


def crowded(names: str, **sizes: int) -> World:
    """Nodes of which some have become partial, because their memory has no room for all keys."""
    world = World("", tuning=QUIET)
    for name in names:
        world.add(name, max_bytes=sizes.get(name))
    for number in range(400):
        world.put(names[number % len(names)], number, "some text")
        if not number % 40:
            world.link_all()
            world.run(50)
    for _ in range(20):
        world.link_all()
        world.run(50)
    assert [world[name].partial for name in names] == [name in sizes for name in names]
    return world


@pytest.mark.parametrize("sizes", [{"p": 40_000}, {"a": 40_000, "p": 40_000, "q": 40_000}])
def test_a_node_that_has_become_partial_counts_with_the_others(sizes: dict[str, int]) -> None:
    """`incr` returned 1 again and again, so no limit was ever reached. If all nodes were partial, none knew the sum."""
    world = crowded("apq", **sizes)
    for _ in range(3):
        for name in "apq":
            world[name].add("hits", 1, 0, world.reading(name))
        world.run(100)
    assert [world.get(name, "hits") for name in "apq"] == [9, 9, 9]
    assert [world[name].add("hits", 1, 0, world.reading(name)) for name in "apq"] == [10, 10, 10]


def test_no_counter_is_lost_if_all_nodes_forget_keys() -> None:
    """One was begun anew after a delete. Its tombstone was to make room, and took the counter along on all nodes."""
    world = crowded("apq", a=40_000, p=40_000, q=40_000)
    world.delete("a", "hits")
    for name in "apq":
        world[name].add("hits", 5, 0, world.reading(name))
    world.run(100)
    for number in range(400):
        world.put("apq"[number % 3], f"later {number}", "some text")
        world.run(2)
    assert [world.get(name, "hits") for name in "apq"] == [15, 15, 15]
    for name in "apq":  # a gap that no log fills
        partial.take_over(world[name].map, {}, world.reading(name))
    assert [world[name].add("hits", 1, 0, world.reading(name)) for name in "apq"] == [16, 16, 16]


def test_a_counter_with_unsent_increments_makes_no_room_while_there_are_others() -> None:
    world = beside("a")
    p = world["p"]
    for number in range(60):
        world["a"].add(f"c{number}", 1, 0, world.reading("a"))
    world.run(50)
    for number in range(60):
        ask(world, f"c{number}")
    first = next(iter(p.store.counted))
    p.add(first, 1, 0, world.reading("p"))
    p.store.max_bytes = p.store.bytes * 9 // 10
    p.advance(world.reading("p"))
    assert p.store.bytes <= p.store.max_bytes
    assert world.get("p", first) == 2


def test_a_load_goes_on_while_the_process_becomes_the_full_one_of_its_host() -> None:
    """Its result was not stored, so each function that ran while the full process ended was run again."""
    world = World("a")
    p = world.add("p", partial=True)
    world.link_all()
    world.run(300)
    began = p.began("k", world.reading("p"))
    world.run(50)
    world.cut_off("p")
    p.become_full(None, world.reading("p"))
    assert p.put_loaded("k", "loaded", 0, began, world.reading("p"))


def test_it_may_ask_for_thousands_of_keys_at_once() -> None:
    """It dropped the answers to all but the last 1,024 questions. With 16,384, each full member closed its link."""
    world = World("a", tuning=Tuning())
    p = world.add("p", partial=True)
    world.link_all()
    for number in range(1_500):
        world.put("a", number, number)
    world.run(500, 100)
    assert all(p.bring(number, world.reading("p")) for number in range(1_500))
    world.carry()
    assert len(world.visible("p")) == 1_500
    [link] = world["a"]._links.values()
    for number in range(20_000):
        world["a"]._state.questions.asked(link, Question(number, number, []), world.reading("a"))
    assert len(link.questions) < 20_000


def test_it_keeps_no_counter_with_an_expiry_that_is_out_of_date() -> None:
    """It had forgotten a touch and a later increment, and asked a node that knew the increment only."""
    world = beside()
    world["a"].add("hits", 1, 0, world.reading("a"))
    world.run(100)
    assert ask(world, "hits") == 1
    world.touch("b", "hits", 500)
    world.carry(("b", "p"))
    world.now_ms += 5
    world["a"].add("hits", 1, 0, world.reading("a"))
    world.carry(("a", "b"))
    world.carry(("b", "p"))
    partial.forget(world["p"].map, "hits", world.reading("p"))
    assert ask(world, "hits") == 2
    world.run(1_000)
    assert [world.get(name, "hits") for name in "abp"] == [None, None, None]


def test_it_is_told_if_its_touch_of_a_counter_came_too_late() -> None:
    """Another node had added to the counter meanwhile, so the touch was one of an older version."""
    world = beside("a")
    world["a"].add("hits", 1, world.wall_ms("a") + 100, world.reading("a"))
    world.run(50)
    assert ask(world, "hits") == 1
    world.run(30)
    world["a"].add("hits", 1, 0, world.reading("a"))
    world.touch("p", "hits", 0)
    assert world.pump("a", "p")
    assert world.pump("p", "a")
    for _ in range(5):  # both are on their way
        world.step(10)
    world.run(300)
    assert [world.get(name, "hits") for name in "ap"] == [None, None]


@pytest.mark.parametrize("sizes", [{"p": 40_000}, {}])
def test_a_counter_that_expired_here_and_was_touched_elsewhere_has_its_whole_sum(sizes: dict[str, int]) -> None:
    """This node had begun it anew. The part that was dead here won over the answer, for good."""
    world = crowded("ap", **sizes) if sizes else beside("a")
    world["a"].add("hits", 40, world.wall_ms("a") + 100, world.reading("a"))
    world.run(50)
    assert ask(world, "hits") == 40
    world.cut_off("p")
    world.touch("a", "hits", 0)
    world.run(150)
    assert world["p"].add("hits", 1, 0, world.reading("p")) == 1
    world.link_all()
    world.run(30)
    ask(world, "hits")
    world.run(100)
    ask(world, "hits")
    assert [world.get(name, "hits") for name in "ap"] == [41, 41]


def test_an_answer_takes_nothing_from_a_counter_that_has_come_since_the_question() -> None:
    """Three nodes began to add at once. One of them took an increment for removed, because another did not know it."""
    world = World("", tuning=QUIET)
    for name in "apq":
        world.add(name, max_bytes=40_000)
    world.link_all()
    world.run(50)
    for name in "apq":
        world[name].add("hits", 5, 0, world.reading(name))
    world.run(50)
    for number in range(400):
        world.put("apq"[number % 3], number, "some text")
        if not number % 40:
            world.link_all()
            world.run(50)
    for _ in range(20):
        world.link_all()
        world.run(50)
    assert all(world[name].partial for name in "apq")
    for name in "apq":
        world[name].add("hits", 1, 0, world.reading(name))
    world.run(300)
    assert [world.get(name, "hits") for name in "apq"] == [18, 18, 18]


def test_expired_parts_of_counters_make_room_before_values() -> None:
    """Those of counters that were begun anew stood before all other dead entries. So living values had to go."""
    world = World("ab", tuning=QUIET)
    world.link_all()
    world.run(50)
    a = world["a"]
    a.map.become_partial()
    for number in range(100):
        a.add(f"c{number}", 1, world.wall_ms("a") + 50, world.reading("a"))
        world.put("a", number, "some text", ttl_ms=50)
    world.run(400)
    assert len(a.map.lapsed) == 200
    for number in range(100):
        a.add(f"c{number}", 1, 0, world.reading("a"))
        world.put("a", f"k{number}", "some text")
    world.run(100)
    assert not a.map.clearing
    a.map.absent.accounted = a.map.clock.last
    a.map.absent.unseen.clear()
    a.store.max_bytes = a.store.bytes * 3 // 4
    partial.make_room(a.map, world.reading("a"), 400)
    assert not a.store.crowded()
    assert all(world.get("a", f"k{number}") for number in range(100))
    assert len(a.store.counted) == 100


def test_it_reads_a_counter_that_was_begun_by_a_write_that_is_lost() -> None:
    """Each increment had the lease of that write, and questions named it. So all members were behind, for good."""
    world = World("ab", tuning=replace(QUIET, gc_hold_ms=1_000))
    world.add("p", partial=True)
    world.link("a", "b")
    world.link("p", "a")
    world.run(200)
    world.cut("a", "b")
    world["a"].add("hits", 1, 0, world.reading("a"))
    world.run(20)
    assert ask(world, "hits") == 1
    world["p"].add("hits", 1, 0, world.reading("p"))
    world.cut_off("a")
    del world.nodes["a"]
    world.link("p", "b")
    world.run(3_000)
    total = world["b"].add("hits", 1, 0, world.reading("b"))
    world.run(100)
    partial.forget(world["p"].map, "hits", world.reading("p"))
    assert world["p"].bring("hits", world.reading("p"))
    world.run(50)
    assert world.get("p", "hits") == total


def test_it_asks_for_a_counter_of_which_a_touch_came_after_the_expiry() -> None:
    """It forgot the dead part, and took the counter for a new one. So it had a sum of its own from then on."""
    world = World("ap", tuning=QUIET)
    world["p"].map.become_partial()
    world["p"].map.absent.joined = True  # as one that was full before
    world.link_all()
    world.run(100)
    world["a"].add("hits", 40, world.wall_ms("a") + 100, world.reading("a"))
    world.run(50)
    world.cut_off("p")
    world.touch("a", "hits", 60_000)
    world.run(150)
    world.link_all()
    world.run(100)
    world["p"].add("hits", 1, 0, world.reading("p"))
    world.run(100)
    assert [world.get(name, "hits") for name in "ap"] == [41, 41]


def test_a_full_node_gets_a_write_of_an_ended_process_for_which_it_had_no_dot() -> None:
    """The slice counted as offered, so only the partial node ever had the value (kitchen-sink seed 3300235)."""
    world = World("a", tuning=replace(QUIET, log_records=2, dots_per_origin=1))
    for name in "pq":
        world.add(name)
        world[name].map.become_partial()
        world[name].map.absent.joined = True
    world.link("p", "q")
    world.run(100)
    for value in "old", "new":
        for number in range(6):
            world.put("q", number, value)
            world.run(20)
        world.link("a", "p")  # node a hears of q only through p, and the log of p is short
        world.run(100)
    world.cut_off("q")
    del world.nodes["q"]
    world.run(2_000)
    assert [world.get("a", number) for number in range(6)] == ["new"] * 6


def test_it_sends_no_tombstone_for_a_load_that_it_did_not_store() -> None:
    """Its own load was as of the same time, and counted as a delete of the other one (kitchen-sink seed 3301207)."""
    held = beside()["p"].map
    as_of, origin = held.clock.last, held.origin - 1
    held.replace("k", live_entry(as_of + 64, held.origin, 0, "own", as_of), None, Reading(0, 0), remote=False)
    held.log.column(origin, 0)
    held.log.append(origin, as_of + 128, "k", (as_of, as_of + 128, origin))
    assert make_slice(held, origin, 0, 1_000) is None


def test_it_counts_no_register_that_a_forgotten_clear_of_its_namespace_removes() -> None:
    """The register came from the other side of a split, and the sum stayed too high (kitchen-sink seed 3701098)."""
    world = World("ab", tuning=QUIET)
    world.add("p").map.become_partial()
    world["p"].map.absent.joined = True
    world.link("a", "p")
    world["b"].add("page:hits", 40, 0, world.reading("b"))
    world.run(100)
    world["a"].clear_space("page", world.reading("a"))
    world.run(100)
    world["p"].add("page:hits", 1, 0, world.reading("p"))
    world.run(100)
    partial.forget(world["p"].map, space_key("page"), world.reading("p"))
    world.link("b", "p")
    world.run(200)
    assert world.get("p", "page:hits") != 41
    world.link_all()
    world.run(200)
    world["p"].bring("page:hits", world.reading("p"))
    world.run(100)
    assert [world.get(name, "page:hits") for name in "abp"] == [1, 1, 1]
