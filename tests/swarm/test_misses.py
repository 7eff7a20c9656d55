"""The rate of needless misses bears the rare races that the manual admits, and still finds planted losses."""

import pytest

from crdtcache.followers.protocol.follower import Follower
from crdtcache.native import extension
from tests.swarm.history import Call
from tests.swarm.plan import Plan, Request, SetUp
from tests.swarm.running import Outcome, run
from tests.swarm.searching import Report, search

pytestmark = pytest.mark.slow
needs_shared_memory = pytest.mark.skipif(
    not hasattr(extension, "SharedMemoryWriter"), reason="needs Linux and the extension"
)

BEFORE_THE_REPORT = 1.11
AFTER_THE_REPORT = 2.4


def hits_and_a_crawl(crawled_at, keys=5, *, shared_memory=True):
    """eu-2 reads some values of eu-1 once, and eu-1 then writes a cache full."""
    steps = [Request(crawled_at, "eu-1", 0, "node", "crawl", ("node-page-0", 200))]
    for key in map("node-value-{}".format, range(keys)):
        steps.append(Request(1, "eu-1", 0, "node", "put", (key, "v0", None, "one")))
        steps.append(Request(1.1, "eu-2", 0, "node", "get", (key, "one")))
        steps.append(Request(5, "eu-1", 0, "node", "get", (key, "one")))
    return run(Plan.of(0, SetUp(n=2, one_copy_per_host="process", shared_memory=shared_memory, maxsize=200), steps))


@needs_shared_memory
def test_one_value_that_is_evicted_before_the_report_of_its_hit_is_counted_and_passes():
    outcome = hits_and_a_crawl(BEFORE_THE_REPORT, keys=1)
    assert outcome.tally().missed_keys == {"a value in use stays": 1}
    assert not outcome.violation
    assert not outcome.tally().excess_of_misses()


@pytest.mark.parametrize(("crawled_at", "shared_memory"), [(AFTER_THE_REPORT, True), (BEFORE_THE_REPORT, False)])
def test_a_reported_hit_or_the_copy_of_a_worker_keeps_the_value(crawled_at, shared_memory):
    outcome = hits_and_a_crawl(crawled_at, shared_memory=shared_memory)
    assert [call.result for call in outcome.calls[-5:]] == ["v0"] * 5


def never_report_shared_hits(monkeypatch):
    take_used = Follower.take_used

    def take_only_cached(follower):
        if follower.shared_memory is not None:
            follower.shared_memory.used.clear()
        return take_used(follower)

    monkeypatch.setattr(Follower, "take_used", take_only_cached)


@needs_shared_memory
def test_a_worker_that_never_reports_its_hits_in_shared_memory_is_found(monkeypatch):
    never_report_shared_hits(monkeypatch)
    assert hits_and_a_crawl(AFTER_THE_REPORT).tally().excess_of_misses().startswith("a value in use stays")


@needs_shared_memory
def test_a_search_bears_one_early_race_and_finds_a_loss_in_every_twentieth_seed(monkeypatch):
    def report(crawled_at):
        return Report(seed=0, cpu_s=0, failure="", tally=hits_and_a_crawl(crawled_at).tally())

    def fails(reports, *, stops=False):
        return search(reports, stops=stops, is_plain=False) == 1

    clean = report(AFTER_THE_REPORT)
    raced = report(BEFORE_THE_REPORT)
    assert raced.tally.missed_keys.total() == 5
    assert not fails([raced] + [clean] * 99)
    never_report_shared_hits(monkeypatch)
    planted = report(AFTER_THE_REPORT)
    assert fails(([clean] * 19 + [planted]) * 5)
    assert fails([planted] + [clean] * 99, stops=True)


def loads_after_key_gc():
    """Pages push out the key "old", which changes during a later load."""

    def load(at, key, takes=0):
        return Request(at, "eu-1", 0, "django", "load", (key, "get_or_set", takes))

    steps = (
        load(0, "old"),
        *[Request(at, "eu-1", 0, "node", "crawl", (f"node-page-{at}", 200)) for at in range(1, 5)],
        *[load(at, key) for at in (8, 10) for key in ("old", "a", "b", "c", "d")],
        Request(11, "eu-2", 0, "django", "change", ("old", "get_or_set")),
        load(12, "old", takes=1),
        Request(12.5, "eu-2", 0, "django", "change", ("old", "get_or_set")),
        load(14, "old"),
    )
    return run(Plan(0, SetUp(n=2, max_bytes=160_000, django=True), steps))


def test_one_forgotten_key_that_django_loads_twice_passes():
    outcome = loads_after_key_gc()
    assert not outcome.violation
    assert not outcome.tally().excess_of_misses()


def test_a_get_or_set_that_stores_nothing_is_found(monkeypatch):
    monkeypatch.setattr("crdtcache.runtime.views.replica_view.propose_value", lambda *_, **__: None)
    assert loads_after_key_gc().tally().excess_of_misses().startswith("a result is reused")


def test_an_invalidated_value_of_that_key_is_found(monkeypatch):
    monkeypatch.setattr("crdtcache.contrib._shared.internals.Internals.has_changed", lambda *_: False)
    assert loads_after_key_gc().violation.rule == "a confirmed invalidation holds"


def test_a_miss_hides_no_wrong_value():
    def call(at, name, result):
        return Call("eu-1", 0, "node", name, ("key",), at, at + 0.01, result=result)

    calls = [call(1, "load", (0, 1)), call(3, "load", (0, 3)), call(5, "change", 1), call(7, "load", (0, 3))]
    outcome = Outcome(Plan(0, SetUp(), ()), calls, troubles=[], log=[], checks_of_tours=[], ends=[])
    assert [miss.rule for miss in outcome.misses] == ["a result is reused"]
    assert outcome.violation.rule == "a confirmed invalidation holds"
