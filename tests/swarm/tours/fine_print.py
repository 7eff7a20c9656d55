"""Sentences of the manual on two features that meet (docs/cached.md, events.md)."""

from contextlib import suppress
from itertools import islice
from time import sleep

from tests.swarm.tours.guide import SPREAD_S, in_each_worker, node
from tests.swarm.tours.pages import Page


def _plain(tour, function, **options):
    """A cached `def`, also in an async tour."""
    options = {"ttl": "1h", "key": f"{tour.key}:{{item}}", **options}
    return in_each_worker(lambda service: service.node.cached(**options)(function))


def a_result_inherits_the_tags_and_the_lag_of_a_run_that_it_has_joined(tour):
    inner = tour.built_from(tour.cached(tags=[tour.key], source_lag=1.5)(1), "inner")
    outer = tour.built_from(inner)
    tour.database.takes = 0.4
    for tour.database.row in "old", "lagging":
        if tour.database.row == "lagging":
            tour.there.post(node.invalidate_tags(tour.key))
        leader = tour.meanwhile(tour.here.task, inner)
        sleep(SPREAD_S)
        tour.expect(tour.here.task(outer), tour.database.row)
        leader.result()
    tour.database.row = "new"
    sleep(1.6)
    tour.expect(tour.there.task(outer), "new")


def callers_of_one_run_get_its_error_or_a_copy_of_its_result(tour):
    def query(item):
        row = tour.database.query()
        if row == "broken":
            raise LookupError(item)
        return [row]

    def three_calls():
        return [tour.meanwhile(tour.here.task, rows(1)) for _ in range(3)]

    rows = _plain(tour, query)
    tour.database.takes = 0.3
    tour.database.row = "broken"
    tour.expect({type(call.exception()) for call in three_calls()}, {LookupError})
    tour.database.row = "new"
    tour.expect([call.result().pop() for call in three_calls()], ["new"] * 3)
    tour.expect(tour.database.queries, 2)


def nobody_waits_for_a_result_that_is_not_stored(tour):
    price = tour.cached(cache_if=lambda _: False)
    tour.database.takes = 0.4
    with tour.takes(most=1.2):
        tour.expect(tour.at_once(price(1), 2), ["old"] * 2)


def a_tag_lasts_as_long_as_its_longest_value(tour):
    keys = touched, longer, stale = [f"{tour.key}:{number}" for number in range(3)]
    for key in keys:
        tour.here.post(node.set(touched if key == touched else f"{key}-brief", 1, 0.5, tags=[key]))
    tour.there.task(tour.node.touch(touched, "30d"))
    tour.there.task(tour.node.set(longer, 1, "30d", tags=[longer]))
    tour.there.post(tour.cached(ttl=0.5, stale_ttl="30d", tags=[stale])(2))
    tour.here.post(node.set(tour.key, 1, 0.5, tags=keys))
    sleep(1)
    for key in keys:
        of_tag = tour.here.task(node.expires_at(f"__tag__:{key}"))
        tour.expect(of_tag is None or of_tag >= tour.here.task(node.expires_at(key)))
    tour.expect(list(tour.here.task(node.get_many(keys))), keys)
    tour.there.post(node.delete_many([f"__tag__:{key}" for key in keys]))
    tour.expect(tour.here.task(node.get_many(keys)), {})


def an_invalidated_value_is_missing_for_each_condition(tour):
    calls = [
        (lambda key: tour.node.touch(key, 60), None),
        (lambda key: tour.node.set(key, 2, if_present=True), None),
        (lambda key: tour.node.set(key, 2, if_absent=True), 2),
        (lambda key: tour.node.add(key, 2), 2),
        (lambda key: tour.node.add(key, 2, ttl=60, confirm="region"), 2),
        (lambda key: tour.node.setdefault(key, 2), 2),
    ]
    keys = [f"{tour.key}:{number}" for number in range(len(calls))]
    tour.here.task(lambda service: [service.node.set(key, 1, tags=[tour.key]) for key in keys])
    tour.here.post(node.invalidate_tags(tour.key))
    for key, (call, right) in zip(keys, calls, strict=True):
        tour.there.task(call(key))
        tour.expect(tour.there.task(node.get(key)), right)


def a_refresh_or_a_put_beats_an_older_run_and_has_the_tags(tour):
    price = tour.cached(tags=[tour.key])
    keys = [f"{tour.key}:{item}" for item in range(2)]
    tour.database.takes = 1
    older = [tour.meanwhile(tour.here.task, price(item)) for item in range(2)]
    sleep(SPREAD_S)
    tour.database.takes = 0
    tour.database.row = "new"
    for change in price.refresh(0), price.put("new", 1):
        tour.random.choice([tour.here, tour.there]).post(change)
    for run in older:
        run.result()
    tour.expect(tour.here.task(node.get_many(keys)), dict.fromkeys(keys, "new"))
    tour.there.post(node.invalidate_tags(tour.key))
    tour.expect(tour.here.task(node.get_many(keys)), {})


def a_batch_keeps_its_parameters_its_tags_and_the_spelling_of_its_ids(tour):
    def make(service):
        def names(language, ids):
            service.node.add_tags(tour.key)
            return {each.lower(): (language, tour.database.row) for each in ids}

        return service.node.cached_many(ttl="1h", key=f"{tour.key}:{{language}}:{{}}")(names)

    def rows(language, *ids):
        return list(tour.here.task(names(language, list(ids))).values())

    names = in_each_worker(make)
    rows("en", "a", "b")
    rows("en", "Tea")
    tour.database.row = "new"
    tour.expect(rows("en", "b", "b") + rows("de", "b"), [("en", "old"), ("de", "new")])
    tour.expect(rows("en", "Tea"), [("en", "new")])
    tour.there.post(node.invalidate_tags(tour.key))
    tour.expect(rows("en", "a", "b"), [("en", "new")] * 2)


def a_change_beats_a_running_batch_only_for_its_id(tour):
    rows = tour.cached_many(tags=[f"{tour.key}:{{}}"])
    tour.database.takes = 0.6
    older = tour.meanwhile(tour.here.post, rows([1, 2, 3]))
    sleep(SPREAD_S)
    tour.database.row = "new"
    tour.there.post(rows.invalidate(2))
    tour.there.post(node.invalidate_tags(f"{tour.key}:3"))
    tour.expect(tour.here.task(rows([1, 2, 3])), {1: "old", 2: "new", 3: "new"})
    older.result()


def a_function_that_needs_its_caller_keeps_an_outer_one_out_of_the_background(tour):
    inner = tour.cached(ttl=0.3, stale_ttl="1h", background=False)
    outer = tour.built_from(inner(1), ttl=0.3, stale_ttl="1h", background=True)
    for _ in range(2):  # its first refresh finds that out
        tour.here.task(outer)
        sleep(0.6)
    for tour.database.row in "new", "newer":
        tour.expect(tour.here.task(outer), tour.database.row)
        sleep(0.6)


def a_quick_refresh_gives_its_result_or_its_refusal_to_the_caller(tour):
    rate = tour.cached(ttl=0.3, stale_ttl="1h", soft_timeout=0.5, background=True, stale_on=(ConnectionError,))
    for tour.database.row in "old", "new":
        tour.expect(tour.here.task(rate(1)), tour.database.row)
        sleep(0.6)
    tour.database.row = PermissionError()
    with tour.raises(PermissionError):
        tour.here.task(rate(1))
    sleep(SPREAD_S)
    tour.expect(tour.there.task(node.get(f"{tour.key}:1")), None)


def no_read_extends_a_negative_result(tour):
    load = tour.awaiting(tour.namespace(ttl="1h", sliding=True, negative_ttl=1, loader=tour.query)).get_or_set("ada")
    for tour.database.row, right in (None, None), ("new", None), ("new", "new"):
        tour.expect(tour.here.task(load), right)
        sleep(0.7)


def a_page_does_not_keep_the_failure_of_a_function(tour):
    def render(service, _):
        with suppress(ConnectionError):
            return price(1)(service)
        return "sorry"

    price = _plain(tour, tour.database.query)
    page = Page(tour, render)
    for tour.database.row, right in (ConnectionError(), "sorry"), ("new", "new"):
        tour.expect(page.on(tour.here).text, right)


def an_error_page_waits_for_the_writes_of_its_request(tour):
    def fail(service):
        service.node.set(tour.key, 1)
        raise LookupError

    with tour.raises(LookupError):
        tour.here.post(fail)
    tour.expect(tour.there.task(node.get(tour.key)), 1)


def an_event_says_what_has_changed_and_a_slow_watch_what_it_has_lost(tour):
    def note(event):
        heard.append((event.kind, event.value if event.kind == "set" else event.old, event.remote))

    def first_events(service):
        with watch.of(service) as events:
            return [(event.kind, event.count) for event in islice(events, 1)]

    heard = []
    carts = tour.namespace(ttl="1h")
    watch = in_each_worker(lambda service: service.node.watch("set", prefix=f"{tour.key}:", buffer=1))
    subscription = in_each_worker(node.on("set", "deleted", "expired", note, prefix=f"{tour.key}:"))
    tour.there.task(lambda service: (subscription.of(service), watch.of(service)))
    for worker, change in (
        (tour.here, node.set_many({f"{tour.key}:ada": 1, f"{tour.key}s": "outside"}, 1)),
        (tour.here, carts.touch("ada", 60)),
        (tour.here, lambda _: sleep(1.5)),
        (tour.there, carts.set("ada", 2)),
        (tour.here, carts.clear()),
        (tour.there, subscription.close()),
        (tour.here, carts.set("ada", 3)),
    ):
        sleep(2 * SPREAD_S)
        worker.task(change)
    sleep(2 * SPREAD_S)
    tour.expect(heard, [("set", 1, True), ("set", 2, False), ("deleted", 2, True)])
    tour.expect(tour.there.task(first_events), [("lost", 2)])
