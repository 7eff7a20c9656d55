"""A release stores the flag of a session and passes it on, although it does not know it. Its own get one too."""

from __future__ import annotations

import pytest

from crdtcache.core.entry import is_session
from sim.engine.manual import World
from tests.compat.release import TOP
from tests.compat.service import running
from tests.waiting import eventually

SESSIONS = "__import__('crdtcache.contrib.sessions').contrib.sessions.Sessions(node)"
OF_DJANGO = ":1:django.contrib.sessions.cachek3j2h4k5"


@pytest.fixture
def world(each_release, request):
    world = World("ac")
    world.add("old", released=request.node.callspec.params["each_release"])
    world.link("a", "old")
    world.link("old", "c")
    world.run(200)
    world.put("old", "session", "Ada", 600_000)
    world.run(2_000, 50)
    return world


def assert_flagged_everywhere(world):
    world.run(60_000, 200)
    entry = world.held("a", "session")
    assert is_session(entry)
    assert [world.held(name, "session") for name in world.nodes] == [entry] * 3
    assert world["c"].table.budget.sessions == 1


def test_a_flag_passes_through_a_release_and_outlasts_its_touch(world):
    world["a"].operations.note_session_read("session", world.reading("a"))
    assert_flagged_everywhere(world)
    world.touch("old", "session", 900_000)
    assert_flagged_everywhere(world)


@pytest.mark.parametrize("each_release", ["0.8.0"], indirect=True)
def test_a_session_is_flagged_when_a_release_shares_its_use(world):
    world["old"].operations.share_use("session", 0, world.reading("old"))
    assert_flagged_everywhere(world)


def crawl(service, name, pages):
    service(f"len([node.set(f'{name}:{{number}}', 'p' * 500) for number in range({pages})])")


@pytest.mark.slow
@pytest.mark.parametrize("each_release", ["0.8.0"], indirect=True)
@pytest.mark.parametrize("way", ["peer", "disk"])
def test_the_idle_sessions_of_a_release_outlast_the_pages_after_an_upgrade(each_release, way, tmp_path):
    disk = {"path": str(tmp_path)} if way == "disk" else {}
    with running(each_release, maxsize=300, **disk) as old:
        crawl(old, "early", 600)
        tokens = old(f"[{SESSIONS}.log_in(user, dict(cart='c' * 500)) for user in range(50)]")
        old(f"node.set({OF_DJANGO!r}, 'Ada', 600) and None")
        source = disk or {"peers": [old("node.status()['address']")]}
        if disk:
            old.stop()
        with running(TOP, maxsize=300, **source) as new:
            assert new("node.wait_ready(60)")
            old.stop()
            eventually(lambda: new("node._state.table.budget.sessions") == 51)
            crawl(new, "late", 3_000)
            assert new(f"node.get({OF_DJANGO!r})") == "Ada"
            assert new(f"[{SESSIONS}.get(token)['user'] for token in {tokens}]") == list(range(50))
