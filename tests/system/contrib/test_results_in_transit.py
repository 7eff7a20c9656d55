"""A request stores a result without a wait. The next request ends it on another host, which does not have it yet."""

import itertools

import pytest

from crdtcache.contrib._shared.internals import Internals
from crdtcache.core.spread.roll_call import RollCall
from crdtcache.native import extension
from crdtcache.process.request_scope import RequestScope
from crdtcache.testing import sleep
from crdtcache.tuning import Tuning
from tests.system.contrib.library import Library, library
from tests.system.contrib.test_who_waits import in_a_pool


def scan(site, _book):
    """As `delete_pattern` does."""
    internals = Internals(site.cache)
    internals.scans.run(lambda: site.cache.delete_many(internals.known_keys("title:")))


ENDINGS = {
    "scan": scan,
    "cache_clear": lambda site, book: site.title.cache_clear(),
    "refresh": lambda site, book: site.title.refresh(book),
    "scan in a pool": lambda site, book: in_a_pool(lambda: scan(site, book)),
    "invalidate": lambda site, book: site.title.invalidate(book),
    "put": lambda site, book: site.title.put("final", book),
    "namespace": lambda site, book: site.cache.namespace("title").clear(),
    "tag": lambda site, book: site.cache.invalidate_tags(f"shelf:{book}"),
}


def titles_after(ending, sim, titles, reader, editor):
    """What the two hosts show at once, and when all writes have arrived."""
    book = len(titles)

    def read(site):
        return site.shelved(book) if ending == "tag" else site.title(book)

    def shown():
        return {sim.call(Library.serve, read, at=host) for host in (reader, editor)}

    assert sim.call(Library.serve, read, at=reader) == "draft"
    titles[book] = "final"
    sim.call(Library.serve, lambda site: ENDINGS[ending](site, book), "POST", at=editor)
    at_once = shown()
    sleep(0.25)
    return at_once | shown()


@pytest.mark.parametrize("mode", ["process", False])
def test_each_ending_beats_a_result_from_a_host_whose_clock_is_ahead(mode):
    with library(2, mode) as (sim, titles):
        sim.fault("delay", sim.hosts[1], 600, by=0.03)
        sim.fault("skew", sim.hosts[0], 600, by=0.4)
        for ending in ENDINGS:
            assert titles_after(ending, sim, titles, *sim.hosts) == {"final"}, ending
            sleep(1)


def test_a_result_is_found_around_a_cut_link():
    with library(3) as (sim, titles):
        reader, editor, _ = sim.hosts
        sim.fault("cut", reader, 600, towards=editor)
        sleep(10)
        assert titles_after("scan", sim, titles, reader, editor) == {"final"}


def titles_in_a_tree(ending, sim, titles, pairs):
    """For each reader and editor, the titles if only their own link is quick. The acks find it, and the result not."""
    for reader, editor in pairs:
        for host in sim.hosts:
            if host not in (reader, editor):
                sim.fault("delay", reader, 0.1, by=0.2, towards=host)
        yield from titles_after(ending, sim, titles, reader, editor)


def test_an_ack_that_overtakes_a_result_names_it(monkeypatch):
    with library(4, tuning=Tuning(star_members=2)) as (sim, titles):
        pairs = [*itertools.permutations(sim.hosts, 2)]
        assert {*titles_in_a_tree("scan", sim, titles, pairs)} == {"final"}
        monkeypatch.setattr(RollCall, "answers", lambda *_: ())
        assert "draft" in titles_in_a_tree("scan", sim, titles, pairs), "no ack overtakes a result here"


@pytest.mark.long
@pytest.mark.parametrize("mode", ["process", False])
def test_the_same_holds_among_thirty_hosts(mode):
    with library(30, mode) as (sim, titles):
        reader, editor, *_ = sim.hosts
        sim.fault("skew", reader, 600, by=0.4)
        for ending in "scan", "refresh":
            assert {*titles_in_a_tree(ending, sim, titles, [(reader, editor)])} == {"final"}, ending


@pytest.mark.parametrize("mode", ["process", False])
def test_values_that_another_host_would_not_compute_are_awaited(mode):
    codes = itertools.count()

    def on_each_host(view):
        return [sim.call(Library.serve, view, at=host) for host in sim.hosts]

    def draw_codes(site):
        return [site.cache.get_or_set(f"code:{number}", lambda: next(codes)) for number in range(100)]

    with library(2, mode) as (sim, titles):
        sim.fault("delay", sim.hosts[1], 600, by=0.03)
        assert on_each_host(draw_codes) == [[*range(100)]] * 2
        on_each_host(lambda site: site.brief(1))
        sleep(2)
        titles[1] = "final"
        assert on_each_host(lambda site: site.brief(1)) == ["final"] * 2


@pytest.mark.parametrize(
    ("ending", "ahead_s"),
    [("scan", 0), ("put", 0), ("invalidate", 0), ("cache_clear", 0), ("refresh", 0), ("refresh", 0.4)],
)
def test_a_job_beats_a_result_that_may_wait_for_a_later_frame(ending, ahead_s):
    with library(2, "process") as (sim, titles):
        reader, editor = sim.hosts
        if ahead_s:
            sim.fault("skew", reader, 600, by=ahead_s)
        sleep(5)
        for book in range(5):
            sim.call(lambda site: site.cache.set("busy", 1), at=reader)
            sleep(0.01)
            assert sim.call(Library.serve, lambda site, book=book: site.title(book), at=reader) == "draft"
            sleep(0.03)
            titles[book] = "final"
            sim.call(ENDINGS[ending], book, at=editor)
            sleep(1.1)
            assert {sim.call(lambda site, book=book: site.title(book), at=host) for host in sim.hosts} == {"final"}


@pytest.mark.skipif(not hasattr(extension, "SharedMemoryWriter"), reason="needs Linux and the extension")
def test_a_quick_result_reaches_another_host_with_a_later_frame(monkeypatch):
    monkeypatch.setattr(RequestScope, "notes_results", False)  # as in a process without cached pages

    def has_arrived(book):
        return sim.call(lambda site: f"title:{book}" in site.cache, at=sim.hosts[1])

    with library(2, "process") as (sim, _):
        sleep(5)
        at_once = []
        for book in range(5):
            sim.call(lambda site: site.cache.set("busy", 1))  # the worker then trusts the absences in shared memory
            sleep(0.01)
            sim.call(Library.serve, lambda site, book=book: site.title(book))
            sleep(0.03)
            at_once.append(has_arrived(book))
            sleep(1.53)
            assert has_arrived(book)
        assert at_once.count(False) >= 3


def result_kept_by_its_worker(sim, books):
    """The first of `books` whose result the replica of the first host lacks, a moment after the response."""

    def is_in_replica(site, book):
        return Internals(site.cache).trace(f"title:{book}").entry is not None

    for book in books:
        sim.call(lambda site: site.cache.set("busy", 1))  # the worker then trusts the absences in shared memory
        sleep(0.01)
        assert sim.call(Library.serve, lambda site, book=book: site.title(book)) == "draft"
        sleep(0.01)
        if not sim.call(is_in_replica, book, worker=1):
            return book
    return None


@pytest.mark.skipif(not hasattr(extension, "SharedMemoryWriter"), reason="needs Linux and the extension")
class TestAResultThatWaitsInItsWorker:
    @pytest.fixture(autouse=True)
    def without_cached_pages(self, monkeypatch):
        monkeypatch.setattr(RequestScope, "notes_results", False)

    def test_each_ending_beats_it_from_its_own_host_and_from_another(self):
        books = itertools.count()
        with library(2, workers=2) as (sim, titles):
            sleep(5)
            for ending, host in itertools.product(["scan", "invalidate", "put", "cache_clear", "refresh"], sim.hosts):
                book = result_kept_by_its_worker(sim, itertools.islice(books, 5))
                assert book is not None, ending
                titles[book] = "final"
                sim.call(ENDINGS[ending], book, at=host, worker=1)
                sleep(1.6)
                shown = {sim.call(lambda site, book=book: site.title(book), at=each) for each in sim.hosts}
                assert shown == {"final"}, (ending, host)

    def test_its_worker_hits_it_and_delivers_it_at_a_close(self):
        with library(2, workers=2) as (sim, titles):
            sleep(5)
            book = result_kept_by_its_worker(sim, range(5))
            titles[book] = "not loaded again"
            assert sim.call(lambda site: site.title(book)) == "draft"
            sim.call(lambda site: site.cache.close())
            assert sim.call(lambda site: site.title(book), worker=1) == "draft"

    @pytest.mark.parametrize(("hosts", "ahead_s"), [(1, 0), (2, 0.4)])
    def test_none_waits_on_a_lone_host_or_beside_a_wrong_clock(self, hosts, ahead_s):
        with library(hosts, workers=2) as (sim, _):
            if ahead_s:
                sim.fault("skew", sim.hosts[1], 600, by=ahead_s)
            sleep(10)
            assert result_kept_by_its_worker(sim, range(5)) is None
