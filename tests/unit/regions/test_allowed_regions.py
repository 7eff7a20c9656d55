"""H1 for the processes that announce no region, or another one: older releases, and followers."""

import pytest

from crdtcache.core.entry import GHOST, LIVE, STATE, VALUE, live_entry
from crdtcache.core.wire.frames import encode
from crdtcache.core.wire.messages import KINDS, Ahead, Answer, Delta, Item, List, Offer, Part, Push, WarmReply
from crdtcache.core.wire.regional import regional_key
from sim.engine.manual import World

KEY = regional_key("eu", "user:1")
ENTRY = live_entry(64, 7, 0, "PRIVATE")
CARRIERS = [
    Delta(7, 0, 64, 64, (0, 0), (), [Item(64, 64, None, KEY, ENTRY)]),
    Offer(1, 1, [(KEY, ENTRY)]),
    List(1, (1,), [(KEY, ENTRY)]),
    Answer(KEY, 1, False, [(KEY, ENTRY)]),
    Ahead(7, 64, [(KEY, ENTRY)]),
    Part(KEY, 64, 7, 0, 7, 1, b"PRIVATE"),
    Push(KEY, 64, 7, 0, 7, 1, b"PRIVATE"),
]


@pytest.mark.parametrize("message", CARRIERS, ids=lambda message: type(message).__name__)
def test_a_message_has_a_regional_value_only_for_its_region(message):
    assert b"PRIVATE" in encode(message, "eu")
    assert b"PRIVATE" not in encode(message, "us") + encode(message)


def test_these_are_all_messages_that_can_carry_a_value():
    hints = {kind: [hint.__forward_arg__ for hint in kind.__annotations__.values()] for kind in KINDS}
    able = {kind for kind in KINDS if any(word in hint for hint in hints[kind] for word in ("Entry", "Item", "bytes"))}
    assert able == {*map(type, CARRIERS), WarmReply}  # `test_warm_up` shows that this one stays in its region


def test_a_member_that_announces_no_region_gets_no_value_and_is_named(monkeypatch):
    world = World(["a", "near", "old"], region="eu")
    hello = world["old"].links.hello
    monkeypatch.setattr(world["old"].links, "hello", lambda reading: hello(reading)._replace(regional=False))
    world.link_all()
    world.put("a", KEY, "PRIVATE")
    world.calm()
    world["old"].operations.fetch_value(KEY, world.reading("old"))
    world.run(100)
    assert world.held("near", KEY)[STATE:] == (LIVE, "PRIVATE")
    assert (world.held("old", KEY)[STATE], world.held("old", KEY)[VALUE]) == (GHOST, None)
    assert world["a"].links.too_old_for_regional() == ["old"]
