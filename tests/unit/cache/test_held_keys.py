"""The keys that a follower keeps for its running decisions."""

from crdtcache.followers.protocol.near_cache import HeldKeys


def test_a_key_is_held_until_its_last_holder_lets_go():
    held = HeldKeys()
    first = set()
    second = set()
    held.hold(first, ["a", "b"])
    held.hold(second, ["b"])
    held.release(first)
    held.release(first)
    assert ["a" in held, "b" in held] == [False, True]
    held.release(second)
    held.hold(second, ["b"])
    assert "b" in held
    held.release(second)
    assert not held


def test_a_question_looks_once_however_many_tasks_hold_keys():
    looks = []

    class Key(str):
        __slots__ = ()

        def __hash__(self):
            looks.append(self)
            return 0

    held = HeldKeys()
    holders = [set() for _ in range(100)]
    for number, holder in enumerate(holders):
        held.hold(holder, [number])
    assert Key("free") not in held
    assert len(looks) == 1
