"""A replica without peers refuses a value only if it may have forgotten a later change. Rule: "late" (N3)."""

from crdtcache.core.map.pattern_deletes import KeyPattern
from tests.protocol.following import cluster


def test_a_set_after_two_changes_that_have_crossed_is_kept():
    world = cluster("a")
    writer = world.follower("a")
    world["a"].relay.watch_load("other")  # changes cross only on a replica that has seen a load
    writer.put("k", "first")
    world.now_ms += 1
    world.delete("a", "k")
    world.now_ms += 1
    first = writer.upstream_link.poll(writer.now)
    writer.put("k", "last")
    world.now_ms += 1
    writer.up.extend([first])
    writer.exchange()
    assert world["a"].map.loads.crossings.of_keys
    assert (world.get("a", "k"), writer.get("k")) == ("last", "last")


def test_a_set_from_before_the_delete_of_a_pattern_is_invalidated():
    world = cluster("a")
    writer = world.follower("a")
    world["a"].relay.watch_load("other")
    writer.put("menu:en", "old")
    world.now_ms += 1
    world.delete("a", KeyPattern("", "menu:*", "").record_key(is_quiet=True))
    writer.exchange()
    assert (world.get("a", "menu:en"), writer.get("menu:en")) == (None, None)
