"""Followers in a cluster that has nodes of release 0.2.0."""

from __future__ import annotations

import os
from contextlib import ExitStack

import pytest

from crdtcache import Node
from tests.compat.release import TOP
from tests.compat.service import running
from tests.system.followers.support import address_of, upstream_of
from tests.waiting import eventually

pytestmark = pytest.mark.slow


def test_a_follower_waits_for_a_new_replica_and_its_versions_hold_on_the_old_one(released):
    with running(released) as old, Node([old("node.status()['address']")], follow=True) as lonely:
        eventually(lambda: "0.2.0, which serves no followers" in " ".join(lonely.status()["conditions"]))
        assert not lonely.wait_ready(0)
        address = old("node.status()['address']")
        with Node([address], listen="127.0.0.1:0", name="new") as new:
            assert new.wait_ready(20)
            with Node([address, address_of(new)], follow=True) as follower:
                assert follower.wait_ready(20)
                assert upstream_of(follower) == "new"
                for value in range(3):
                    version = str(follower.set("a", value))
                    assert old(f"node.wait_seen({version!r}, 20) and [str(node.version('a')), node['a']]") == [
                        version,
                        value,
                    ]
                assert follower.wait_seen(old("str(node.set('a', 'old'))"), 20)
                assert follower["a"] == "old"
        assert old("node.stats()['live']") == 1


@pytest.mark.parametrize("first", ["released", "current"])
def test_workers_of_both_releases_run_on_one_host(released, first):
    """As during a reload of gunicorn. Each release has a replica of its own there."""
    trees = [released, TOP] if first == "released" else [TOP, released]
    with ExitStack() as stack:
        settings = {"one_copy_per_host": True, "cluster": os.urandom(4).hex()}
        workers = [stack.enter_context(running(trees[0], **settings))]
        seeds = [workers[0]("node.status()['address']")]
        workers += [stack.enter_context(running(tree, peers=seeds, **settings)) for tree in (*trees, trees[1])]
        for number, writer in enumerate(workers):
            assert writer(f"node.wait_ready(20) and bool(node.set('a', {number}))")
            for reader in workers:
                eventually(lambda reader=reader, number=number: reader("node.get('a')") == number)
