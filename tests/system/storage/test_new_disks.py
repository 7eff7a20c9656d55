"""V7 with real sockets and files: a rolling deploy onto empty folders keeps the evicted values."""

from contextlib import ExitStack

import pytest

from crdtcache import Node
from crdtcache.contrib.sessions import Sessions

ROWS = {f"row:{number}": b"%05d" % number * (200 if number % 100 else 20_000) for number in range(2_000)}


@pytest.mark.sampled
@pytest.mark.parametrize("hosts", [1, 2])
def test_rows_and_idle_sessions_survive_a_deploy_and_a_restart(tmp_path, caplog, hosts):
    def start(folder):
        peers = [each.status()["address"] for each in running]
        node = stack.enter_context(Node(peers, listen="127.0.0.1:0", path=tmp_path / folder, maxsize=100))
        assert node.wait_ready(60)
        running.append(node)

    running = []
    with ExitStack() as stack:
        for number in range(hosts):
            start(f"old{number}")
        idle = Sessions(running[0]).log_in("Ada")
        ended = Sessions(running[0]).log_in("Bob")
        running[0].set_many(ROWS)
        Sessions(running[0]).log_out(ended)
        assert running[0].wait_replicated(to="all", timeout=60).ok or hosts == 1
        for number in range(hosts):
            start(f"new{number}")
            running.pop(0).close(60)
        assert "evicted values only" not in caplog.text
    with Node(listen=None, path=tmp_path / f"new{hosts - 1}", maxsize=100) as alone:
        assert [key for key, value in ROWS.items() if alone.fetch(key) != value] == []
        assert Sessions(alone).get(idle) == {"user": "Ada"}
        assert Sessions(alone).get(ended) is None
