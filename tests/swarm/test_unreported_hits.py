"""The exemption for a hit in shared memory that its worker has not yet reported hides no bug beside it."""

from __future__ import annotations

import pytest

from crdtcache.followers.protocol.follower import Follower
from crdtcache.native import extension
from tests.swarm.plan import Plan, Request, SetUp
from tests.swarm.running import run

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not hasattr(extension, "SharedMemoryWriter"), reason="needs Linux and the extension"),
]

BEFORE_THE_REPORT = 1.11
AFTER_THE_REPORT = 2.4


def outcome(crawled_at, *, shared_memory=True):
    """The last read and the broken rules. eu-2 reads a value of eu-1 once, and eu-1 then writes a cache full."""
    steps = (
        Request(1, "eu-1", 0, "node", "put", ("node-value-0", "v0", None, "one")),
        Request(1.1, "eu-2", 0, "node", "get", ("node-value-0", "one")),
        Request(crawled_at, "eu-1", 0, "node", "crawl", ("node-page-0", 200)),
        Request(5, "eu-1", 0, "node", "get", ("node-value-0", "one")),
    )
    done = run(Plan(0, SetUp(n=2, one_copy_per_host="process", shared_memory=shared_memory, maxsize=200), steps))
    return done.calls[-1].result, {check.rule for check in done.checks if not check.holds}


def test_a_value_that_is_evicted_before_the_report_is_a_miss():
    assert outcome(BEFORE_THE_REPORT) == (None, set())


def test_a_reported_hit_keeps_the_value():
    assert outcome(AFTER_THE_REPORT) == ("v0", set())


def test_a_worker_without_shared_memory_keeps_the_value():
    assert outcome(BEFORE_THE_REPORT, shared_memory=False) == ("v0", set())


def test_a_worker_that_never_reports_its_hits_in_shared_memory_is_found(monkeypatch):
    take_used = Follower.take_used

    def take_only_cached(follower):
        if follower.shared_memory is not None:
            follower.shared_memory.used.clear()
        return take_used(follower)

    monkeypatch.setattr(Follower, "take_used", take_only_cached)
    assert outcome(AFTER_THE_REPORT) == (None, {"a value in use stays"})
