"""`crdtcache forget` of a seed that never answered names the nodes that release 0.7.0 leaves waiting for it."""

from __future__ import annotations

import pytest

from crdtcache import Node
from crdtcache.cli.commands import main
from tests.compat.service import running
from tests.ports import free_port
from tests.waiting import LIMIT_S, eventually

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("each_release", ["0.7.0"], indirect=True)
@pytest.mark.parametrize(("asked", "unaware"), [("new", "old"), ("old", "new")])
def test_a_node_that_keeps_the_seed_does_not_count_as_confirming(each_release, asked, unaware, capsys):
    addresses = {name: f"127.0.0.1:{free_port()}" for name in ("new", "old", "dead")}
    seeds = list(addresses.values())
    with Node(seeds, listen=addresses["new"], name="new", join_timeout=1) as new:
        with (
            running(each_release, peers=seeds, listen=addresses["old"], name="old", control=True) as old,
            Node(addresses[asked], follow=True, name="worker") as worker,
        ):
            assert new.wait_ready(LIMIT_S, min_peers=1)
            assert old(f"node.wait_ready({LIMIT_S}, min_peers=1)")
            assert worker.wait_ready(LIMIT_S)
            eventually(lambda: {"new", "old"} <= {peer.name for peer in worker.peers if peer.connected})
            upstream = worker.status()["host"]["full_node"]
            for node, expected in ((asked, unaware), ("worker", unaware if upstream == asked else asked)):
                assert main(["forget", addresses["dead"], "--node", node]) == 1
                confirmed, *_, problem = capsys.readouterr().err.splitlines()
                assert confirmed.startswith("confirmed by")
                assert expected not in confirmed
                assert f"may not hold on {expected}: " in problem
        with Node(seeds, listen=addresses["old"], name="old") as upgraded:
            assert upgraded.wait_ready(LIMIT_S, min_peers=1)
            eventually(lambda: main(["forget", addresses["dead"], "--node", "new"]) == 0)
