"""A request that is slow to reach its view stores its page, unless a tag of the page was invalidated meanwhile."""

import pytest

from crdtcache import Node
from crdtcache.contrib.middleware import CrdtCacheWSGI
from crdtcache.process import request_start
from crdtcache.testing import FakeClock
from crdtcache.tuning import Tuning
from tests.extras import needed
from tests.unit.loading.test_fills import elsewhere

flask = needed("flask")


@pytest.fixture
def clock(monkeypatch):
    clock = FakeClock()
    monkeypatch.setattr(request_start, "now", lambda: clock.reading().mono_ns / 1e9)
    return clock


def renders_of_two_requests(cache, before_the_first_view):
    app = flask.Flask(__name__)
    app.wsgi_app = CrdtCacheWSGI(app.wsgi_app)
    renders = []

    @app.before_request
    def hook():
        if not renders:
            before_the_first_view()

    @app.get("/")
    @needed("crdtcache.contrib.responses").cached_view(cache, ttl="1h", tags=["prices"])
    def page():
        renders.append(1)
        return "page"

    assert [app.test_client().get("/").text for _ in range(2)] == ["page", "page"]
    return len(renders)


@pytest.mark.parametrize("delay", [0, 0.09, 0.9, 1.1, 30])
@pytest.mark.parametrize("was_invalidated", [False, True])
def test_a_new_tag_is_no_invalidation(clock, delay, was_invalidated):
    cache = Node(clock=clock)
    clock.tick(5)
    if was_invalidated:
        cache.invalidate_tags("prices")
        clock.tick(0.01)
    assert renders_of_two_requests(cache, lambda: clock.tick(delay)) == 1


@pytest.mark.parametrize("delay", [0, 0.001, 0.005, 0.015, 0.03, 0.09])
def test_a_new_tag_is_no_invalidation_under_a_small_max_drift(clock, delay):
    cache = Node(clock=clock, tuning=Tuning(max_drift_ms=20))
    clock.tick(5)
    assert renders_of_two_requests(cache, lambda: clock.tick(delay)) == 1


@pytest.mark.parametrize(("before", "after"), [(0, 3), (3, 0), (3, 3), (3, 600)])
@pytest.mark.parametrize("change", [lambda cache: cache.invalidate_tags("prices"), Node.clear], ids=["tag", "clear"])
def test_an_invalidation_during_the_delay_keeps_the_page_out(clock, before, after, change):
    cache = Node(clock=clock)

    def delay():
        clock.tick(before)
        elsewhere(change, cache)
        clock.tick(after)

    assert renders_of_two_requests(cache, delay) == 2
