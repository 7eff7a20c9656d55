"""Regional values beside real processes that must not get them: older releases, and followers in other regions."""

from __future__ import annotations

import pytest

from crdtcache import Node
from tests.compat.service import running
from tests.system.followers.support import address_of
from tests.waiting import eventually

pytestmark = pytest.mark.slow
without_regions = pytest.mark.parametrize("each_release", ["0.2.0", "0.3.0"], indirect=True)


def conditions(node: Node) -> str:
    return " ".join(node.status()["conditions"])


@without_regions
def test_an_older_member_of_the_region_gets_no_value_and_can_invalidate_it(each_release):
    with (
        running(each_release, region="eu") as old,
        Node([old("node.status()['address']")], listen="127.0.0.1:0", region="eu") as new,
    ):
        assert new.wait_ready(20)
        users = new.namespace("user", regional=True)
        for name, value in (("small", "private"), ("large", "private" * 10_000)):
            assert old(f"node.wait_seen({str(users.set(name, value))!r}, 20)")
            assert old(f"node.fetch({users.key(name)!r})") is None
            assert old(f"node.get('user:{name}')") is None
            assert users[name] == value
        assert "regional values are not stored on" in conditions(new)
        old("node.delete('user:small')")
        eventually(lambda: "small" not in users)


@without_regions
def test_a_release_that_opens_the_folder_finds_no_regional_value(each_release, tmp_path):
    settings = {"region": "eu", "path": str(tmp_path), "maxsize": 10}
    values = {f"user{number}": "private" * 10 ** (number % 5) for number in range(30)}  # most are evicted to the disk
    with Node(listen="127.0.0.1:0", control=False, **settings) as node:
        users = node.namespace("user", regional=True)
        for name, value in values.items():
            users[name] = value
    keys = [users.key(name) for name in values]

    with Node(listen="127.0.0.1:0", control=False, **settings) as node:
        assert [node.fetch(key) for key in keys] == list(values.values())
        node["flag"] = "public"
    with running(each_release, **settings) as rolled_back:
        assert rolled_back(f"[node.fetch(key) for key in {keys!r}]") == [None] * len(keys)
        assert rolled_back("node.fetch('flag')") == "public"
    assert not (tmp_path / "aside.db").exists()


def test_followers_share_regional_values_only_with_a_replica_of_their_region():
    with (
        Node(listen="127.0.0.1:0", region="eu") as replica,
        Node([address_of(replica)], follow=True, region="eu") as near,
        Node([address_of(replica)], follow=True, region="us") as far,
    ):
        assert near.wait_ready(20)
        assert far.wait_ready(20)
        at_replica, at_near, at_far = (node.namespace("user", regional=True) for node in (replica, near, far))
        events = []
        far.on("set")(events.append)
        far.check_expiry()  # a round trip, after which the replica sends it all events

        assert far.wait_seen(at_near.set("1", "private to eu"), 20)
        assert at_replica["1"] == at_near["1"] == "private to eu"
        assert far.fetch(at_near.key("1")) is None
        assert "private" not in far.inspect(at_near.key("1"))
        eventually(lambda: any(event.key == at_near.key("1") for event in events))
        assert "private to eu" not in [event.value for event in events]

        assert near.wait_seen(at_far.set("1", "private to us"), 20)
        assert (at_far["1"], replica.get(at_far.key("1")), at_near.get("1")) == ("private to us", None, None)
        assert "regional values are not stored beyond this process" in conditions(far)
        assert "regional" not in conditions(near) + conditions(replica)
