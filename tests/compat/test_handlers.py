"""With the same handler with `scope="one"` everywhere, each event is handled once beside the last release."""

import sys
from contextlib import ExitStack

import pytest

from tests.compat.release import TOP
from tests.compat.service import running
from tests.system.followers.conftest import host  # noqa: F401 - a fixture
from tests.waiting import eventually

pytestmark = pytest.mark.slow
SUBSCRIBE = "node.on('set', lambda event: node.incr(f'n:{event.key}'), prefix='job', scope='one') and 0"
KEYS = [f"job{number}" for number in range(40)]


@pytest.mark.parametrize("on_replicas", [True, False])
@pytest.mark.parametrize("old", ["replica", "follower"])
@pytest.mark.sampled
def test_each_event_is_handled_once(old, on_replicas, last_release):
    with ExitStack() as stack:
        first = stack.enter_context(running(last_release if old == "replica" else TOP))
        seeds = [first("node.status()['address']")]
        tree = last_release if old == "follower" else TOP
        follower = stack.enter_context(running(tree, peers=seeds, follow=True, listen=None))
        follower(SUBSCRIBE)
        if on_replicas:
            first(SUBSCRIBE)
        second = stack.enter_context(running(TOP, peers=seeds))
        assert second("node.wait_ready(20)")
        second(SUBSCRIBE)
        second(f"node.set_many(dict.fromkeys({KEYS}, 1)) and 0")
        counts = f"[node.get(f'n:{{key}}') for key in {KEYS}]"
        eventually(lambda: None not in second(counts))
        for node in (follower, first, second):
            assert node("node.wait_handled() and node.wait_replicated(to='all', timeout=20).ok")
        assert second(counts) == [1] * len(KEYS)


@pytest.mark.skipif(sys.platform != "linux", reason="the fixture finds replicas in /proc")
@pytest.mark.parametrize("direction", ["upgrade", "rollback"])
def test_the_workers_of_a_reload_handle_each_event_once(direction, last_release, host, monkeypatch):  # noqa: F811
    monkeypatch.setenv("TMPDIR", str(host))
    trees = (last_release, TOP) if direction == "upgrade" else (TOP, last_release)
    with ExitStack() as stack:
        workers = [stack.enter_context(running(tree, one_copy_per_host="process")) for tree in trees]
        for worker in workers:
            assert worker("node.wait_ready(60)")
            worker(SUBSCRIBE)
        for worker in workers:
            eventually(lambda worker=worker: worker("node.set('job', 1) and node.get('n:job')"))
        workers[1](f"node.set_many(dict.fromkeys({KEYS}, 1)) and 0")
        counts = f"[node.get(f'n:{{key}}') for key in {KEYS}]"
        eventually(lambda: None not in workers[1](counts))
        for worker in workers:
            assert worker("node.wait_handled() and node.wait_replicated(to='all', timeout=20).ok")
        assert workers[1](counts) == [1] * len(KEYS)
