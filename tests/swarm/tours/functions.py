"""Cached functions and their options (docs/cached.md, transactions.md, regions.md)."""

from contextlib import suppress
from time import sleep

from tests.swarm.tours.guide import SPREAD_S, in_each_worker, node


def _load_and_change(tour, function):
    """All hosts have the old row in the cache, and the database has the new one."""
    tour.database.row = "old"
    tour.expect(tour.here.get(function(1)), "old")
    tour.database.row = "new"
    sleep(SPREAD_S)


def a_result_serves_all_hosts_until_its_ttl(tour):
    price = tour.cached(ttl=tour.random.choice([2, "2s", lambda _: 2]))
    _load_and_change(tour, price)
    sleep(1.5)
    row, status, age = tour.there.get(price.with_status(1))
    tour.expect((row, status, round(age, 1)), ("old", "hit", 1.7))
    tour.expect(tour.there.get(price(item=1)), "old")
    tour.expect(tour.there.get(price(2)), "new")
    sleep(0.6)
    tour.expect(tour.there.get(price.with_status(1))[:2], ("new", "loaded"))


def other_arguments_get_other_results(tour):
    def spell(item, language="en", *, connection=None):
        tour.database.query()
        return repr((item, language))

    name = in_each_worker(lambda service: service.node.cached(ttl="1h", ignore=["connection"])(spell))
    for worker in tour.here, tour.there:
        for item in 1, "1", (1, 2), "1, 2", None, "x" * 2_000 + "a", "x" * 2_000 + "b":
            tour.expect(worker.post(name(item, connection=worker.host)), repr((item, "en")))
        tour.expect(worker.post(name(1, language="de")), "(1, 'de')")
    tour.expect(tour.database.queries, 8)


def a_new_version_ignores_older_results(tour):
    _load_and_change(tour, tour.cached(version=1))
    tour.expect(tour.there.get(tour.cached(version=2)(1)), "new")


def an_unwanted_result_is_not_kept(tour):
    price = tour.cached(negative_ttl=1, cache_if=lambda row: row != "unwanted")
    tour.database.row = ConnectionError()
    with tour.raises(ConnectionError):
        tour.here.get(price(1))
    for row, right in ("unwanted", "unwanted"), (None, None), ("new", None):
        tour.database.row = row
        tour.expect(tour.here.get(price(1)), right)
    sleep(1.3)
    tour.expect(tour.there.get(price(1)), "new")


def callers_that_miss_together_share_one_run(tour):
    price = tour.cached()
    tour.database.takes = tour.random.choice([0.3, 2])
    for item in 1, 2:
        with tour.takes(most=tour.database.takes + SPREAD_S):
            tour.expect(tour.at_once(price(item)), ["old"] * 4)
        tour.expect(tour.database.queries, item)


def nobody_waits_long_for_a_run_that_hangs(tour):
    price = tour.cached()
    tour.database.takes = 0.1
    tour.here.get(price(1))
    tour.there.get(price(2))
    tour.database.takes = 7
    hanging = tour.meanwhile(tour.here.get, price(3))
    sleep(SPREAD_S)
    tour.database.takes = 0.1
    with tour.takes(most=5.5):
        tour.random.choice([tour.here, tour.there]).get(price(3))
    hanging.result()


def each_change_of_a_result_reaches_the_next_request(tour):
    price = tour.cached(tags=[tour.key], stale_ttl="1h")
    changes = price.invalidate(1), price.refresh(1), price.cache_clear(), node.invalidate_tags(tour.key)
    for number, change in enumerate(changes):
        tour.here.post(price.invalidate(1))
        tour.here.get(price(1))  # its result is still on its way
        tour.database.row = number
        tour.there.post(change)
        tour.expect(tour.here.get(price(1)), number)


def invalidates_acts_even_if_its_function_raises(tour):
    price = tour.cached(tags=[f"{tour.key}:{{item}}"])

    def change(item):
        raise LookupError(item)

    async def achange(item):
        change(item)

    def by_key(service):
        return service.node.invalidates(price.of(service))(achange if tour.is_async else change)

    def by_tag(service):
        return service.node.invalidates(tags=[f"{tour.key}:{{item}}"])(achange if tour.is_async else change)

    tour.here.post(price(1))
    for number, make in enumerate([by_key, by_tag]):
        tour.database.row = number
        with tour.raises(LookupError):
            tour.there.post(in_each_worker(make)(1))
        tour.expect(tour.here.post(price(1)), number)


def a_written_result_has_the_ttl_and_tags_of_its_reader(tour):
    price = tour.cached(ttl=2, tags=[tour.key])

    def make_writer(service):
        price.of(service)
        return service.node.writes(f"{tour.key}:{{item}}")(lambda item, row: row)

    save = in_each_worker(make_writer)
    tour.here.get(price(0))  # so it knows that its runs add no tags
    for ending in save(1, None), node.invalidate_tags(tour.key), lambda _: sleep(2.1):
        tour.there.post(save(1, "saved"))
        tour.expect(tour.here.get(price(1)), "saved")
        tour.there.task(ending)
        sleep(SPREAD_S)
        tour.expect(tour.here.post(price(1)), "old")


def overlapping_writers_leave_no_older_row(tour):
    def change(item, row, takes):
        tour.database.row = row
        sleep(takes)
        return row

    save = in_each_worker(lambda service: service.node.writes(f"{tour.key}:{{item}}", ttl="1h")(change))
    slow = tour.meanwhile(tour.here.task, save(1, "first", 0.5))
    sleep(SPREAD_S)
    tour.there.task(save(1, "second", 0))
    slow.result()
    sleep(SPREAD_S)
    tour.expect(tour.there.get(tour.cached()(1)), "second")


def a_stale_result_bridges_an_outage_until_its_stale_ttl(tour):
    rate = tour.cached(ttl=1, stale_ttl=2, background=False)
    _load_and_change(tour, rate)
    tour.database.row = ConnectionError()
    sleep(1)
    for _ in range(3):
        tour.expect(tour.there.get(rate.with_status(1))[:2], ("old", "stale"))
    tour.expect(tour.database.queries, 2)
    sleep(1.4)
    tour.expect(tour.there.get(rate(1)), "old")
    tour.expect(tour.database.queries, 3)
    sleep(0.7)
    with tour.raises(ConnectionError):
        tour.there.get(rate(1))


def callers_wait_for_the_one_refresh_of_a_stale_result(tour):
    rate = tour.cached(ttl=1, stale_ttl="1h", background=False)
    tour.database.takes = 0.5
    _load_and_change(tour, rate)
    sleep(1)
    refresh = tour.meanwhile(tour.here.get, rate(1))
    sleep(SPREAD_S)
    tour.expect([*tour.at_once(rate(1)), refresh.result()], ["new"] * 5)
    tour.expect(tour.database.queries, 2)


def one_caller_refreshes_a_stale_result(tour):
    rate = tour.cached(ttl=1, stale_ttl="1h", soft_timeout=0, background=False)
    tour.database.takes = 0.5
    _load_and_change(tour, rate)
    sleep(1)
    refresh = tour.meanwhile(tour.here.get, rate(1))
    sleep(SPREAD_S)
    with tour.takes(most=0.05):
        tour.expect(tour.at_once(rate(1)), ["old"] * 4)
    tour.expect(refresh.result(), "new")
    tour.expect(tour.there.get(rate(1)), "new")
    tour.expect(tour.database.queries, 2)


def an_error_that_is_no_outage_removes_a_stale_result(tour):
    rate = tour.cached(ttl=1, stale_ttl="1h", stale_on=(ConnectionError,), background=False)
    _load_and_change(tour, rate)
    sleep(1)
    for worker, error in (tour.here, PermissionError), (tour.there, ConnectionError):
        tour.database.row = error()
        with tour.raises(error):
            worker.get(rate(1))
        sleep(SPREAD_S)


def a_result_is_refreshed_ahead_in_the_background(tour):
    rate = tour.cached(ttl=3, refresh_ahead=0.5, background=True)
    _load_and_change(tour, rate)
    tour.database.takes = 0.3
    for queries in 1, 2:
        sleep(0.6)
        with tour.takes(most=0.05):
            tour.expect(tour.there.get(rate(1)), "old")
        sleep(0.3)  # a refresh need not begin its query at once
        tour.expect(tour.database.queries, queries)
    sleep(0.3 + SPREAD_S)
    tour.expect(tour.here.get(rate(1)), "new")


def a_caller_waits_for_a_refresh_until_its_soft_timeout(tour):
    rate = tour.cached(ttl=1, stale_ttl="1h", soft_timeout=0.2, background=True)
    _load_and_change(tour, rate)
    tour.database.takes = 0.6
    sleep(1)
    with tour.takes(least=0.19, most=0.3):
        tour.expect(tour.there.get(rate(1)), "old")
    tour.database.row = "newer"
    tour.here.post(rate.invalidate(1))  # which beats the running refresh
    sleep(0.6)
    tour.expect(tour.here.get(rate(1)), "newer")


def only_keep_stale_leaves_an_invalidated_result_for_an_outage(tour):
    rate = tour.cached(stale_ttl="1h", tags=[tour.key])
    invalidate, target = tour.random.choice([(rate.invalidate, 1), (node.invalidate_tags, tour.key)])
    _load_and_change(tour, rate)
    tour.here.post(invalidate(target, keep_stale=True))
    tour.expect(tour.there.post(rate(1)), "new")
    tour.database.row = ConnectionError()
    tour.here.post(invalidate(target, keep_stale=True))
    tour.expect(tour.there.get(rate(1)), "new")
    tour.here.post(invalidate(target))
    with tour.raises(ConnectionError):
        tour.there.get(rate(1))


def a_result_from_a_stale_one_is_not_stored(tour):
    def make(service):
        inner = service.node.cached(ttl=1, stale_ttl="1h", key=f"{tour.key}:{{item}}")(tour.database.query)
        return service.node.cached(ttl="1h", key=f"{tour.key}-outer:{{item}}")(lambda item: inner(1))

    outer = in_each_worker(make)
    tour.here.task(outer(1))
    for row, right in (ConnectionError(), "old"), ("new", "new"):
        tour.database.row = row
        sleep(1.5)
        tour.expect(tour.there.task(outer(2)), right)


def a_row_of_a_lagging_database_ends_with_the_lag(tour):
    price = tour.cached(source_lag=1, stale_ttl="1h", tags=[tour.key])
    for change in price.invalidate(1), node.invalidate_tags(tour.key):
        tour.there.post(change)
        sleep(0.6)
        _load_and_change(tour, price)
        sleep(0.5)
        tour.expect(tour.there.post(price(1)), "new")


def a_regional_value_stays_in_its_region(tour):
    profile = tour.cached(regional=True, key=f"{tour.key}-profile:{{item}}")
    carts = tour.namespace(regional=True, ttl="1h")
    tour.here.post(carts.set("ada", "tea"))
    _load_and_change(tour, profile)
    tour.expect(tour.there.get(profile(1)), "old")
    tour.expect(tour.there.get(carts.get("ada")), "tea")
    if "us" in tour.set_up.regions:
        abroad = tour.worker_on("us-1")
        tour.expect(abroad.task(node.fetch(tour.here.task(profile.key(1)))), None)
        tour.expect(abroad.task(carts.fetch("ada")), None)
        tour.expect(abroad.get(profile(1)), "new")
        abroad.post(carts.set("ada", "coffee"))
        sleep(SPREAD_S)
        tour.expect(tour.there.get(profile(1)), "old")
        tour.expect(tour.there.get(carts.get("ada")), None)


def a_batch_loads_only_what_is_missing(tour):
    asked = []

    def query(ids):
        asked.append(list(ids))
        return {each: f"user {each}" for each in sorted(ids) if each < 100}

    async def aquery(ids):
        return query(ids)

    options = {"ttl": "1h", "negative_ttl": 1, "key": f"{tour.key}:{{}}", "tags": [f"{tour.key}:{{}}"]}
    names = in_each_worker(lambda service: service.node.cached_many(**options)(aquery if tour.is_async else query))
    tour.here.post(names([1, 2, 404]))
    tour.expect(list(tour.there.post(names([3, 404, 2, 4])).items()), [(3, "user 3"), (2, "user 2"), (4, "user 4")])
    tour.there.post(names.invalidate([1, 2]))
    tour.there.post(node.invalidate_tags(f"{tour.key}:4"))
    sleep(1.3)
    tour.here.get(names([1, 2, 3, 4, 404]))
    tour.expect(asked, [[1, 2, 404], [3, 4], [1, 2, 4, 404]])


def an_invalidation_is_repeated_after_the_commit(tour):
    price = tour.cached(tags=[tour.key])

    def transaction(service):
        with service.node.deferred():
            change(service)
            sleep(0.5)
            tour.database.row += " and changed"

    for change in price.invalidate(1), node.invalidate_tags(tour.key), price.cache_clear():  # noqa: B007
        running = tour.meanwhile(tour.here.task, transaction)
        sleep(SPREAD_S)
        tour.there.get(price(1))
        running.result()
        sleep(SPREAD_S)
        tour.expect(tour.there.post(price(1)), tour.database.row)


def no_uncommitted_row_is_stored(tour):
    def transaction(service):
        with suppress(LookupError), service.node.deferred():
            service.node.writes(f"{tour.key}:{{item}}", ttl="1h")(lambda item: "uncommitted")(1)
            service.node.get_or_set(f"{tour.key}:2", lambda: "uncommitted")
            sleep(0.3)
            raise LookupError

    running = tour.meanwhile(tour.here.task, transaction)
    for _ in range(2):
        sleep(SPREAD_S)
        tour.expect(tour.there.get(node.get_many([f"{tour.key}:1", f"{tour.key}:2"])), {})
        running.result()


def a_batch_takes_the_options_of_a_single_result(tour):
    rows = tour.cached_many(ttl=1, stale_ttl="1h", background=False, cache_if=lambda row: row != "unwanted")
    for tour.database.row in "unwanted", "old":
        tour.expect(tour.here.post(rows([1, 2])), dict.fromkeys([1, 2], tour.database.row))
    tour.database.row = "new"
    tour.expect(tour.there.get(tour.cached_many(version=2)([1])), {1: "new"})
    sleep(1.3)
    tour.expect(tour.there.post(rows([1])), {1: "new"})
    tour.database.row = ConnectionError()
    tour.expect(tour.here.get(rows([1, 2])), {1: "new", 2: "old"})
    with tour.raises(ConnectionError):
        tour.there.get(rows([2, 3]))


def a_result_inherits_the_tags_of_hits_and_misses(tour):
    inners = [tour.cached(tags=lambda item: [tour.key])(1), tour.cached_many(tags=[tour.key])([2])]
    inners.append(tour.node.get_or_set(f"{tour.key}:3", tour.query, tags=[tour.key]))
    inners.append(tour.built_from(inners[0], "middle"))
    outers = [tour.built_from(inner, number) for number, inner in enumerate(inners)]
    for row, hits in enumerate([inners, [], []]):
        tour.database.row = row
        for inner in hits:
            tour.there.post(inner)
        tour.expect(list(map(tour.here.post, outers)), [row, {2: row}, row, row])
        tour.there.post(tour.node.invalidate_tags(tour.key))


def invalidates_reaches_each_target_and_each_value_of_a_further_parameter(tour):
    def make_reader(service):
        return service.node.cached(ttl="1h", key=f"{tour.key}:{{item}}:{{language}}")(
            lambda item, language="en": tour.database.row
        )

    def make_writer(service):
        return service.node.invalidates(name.of(service), f"{tour.key}-list:{{item}}")(tour.query)

    name = in_each_worker(make_reader)
    reads = name(1), name(1, "de"), tour.cached(key=f"{tour.key}-list:{{item}}")(1), name(11)
    tour.database.takes = 0.5
    change = tour.meanwhile(tour.there.post, in_each_worker(make_writer)(1))
    sleep(SPREAD_S)
    tour.database.takes = 0
    tour.expect(list(map(tour.here.task, reads)), ["old"] * 4)
    tour.database.row = "new"
    change.result()
    tour.expect(list(map(tour.here.task, reads)), ["new", "new", "new", "old"])


def a_caller_after_an_invalidation_joins_no_older_run(tour):
    price = tour.cached(tags=[tour.key])
    tour.database.takes = 0.6
    for item, change in enumerate([price.invalidate(0), node.invalidate_tags(tour.key)]):
        tour.database.row = "old"
        older = tour.meanwhile(tour.here.get, price(item))
        sleep(SPREAD_S)
        tour.database.row = "new"
        tour.there.post(change)
        tour.expect(tour.at_once(price(item), 2), ["new"] * 2)
        older.result()


def a_result_from_a_lagging_one_ends_with_the_lag(tour):
    def make(service):
        inner = service.node.cached(ttl="1h", source_lag=1, key=f"{tour.key}:{{item}}")(tour.database.query)
        return service.node.cached(ttl="1h", key=f"{tour.key}-outer:{{item}}")(lambda item: inner(1))

    outer = in_each_worker(make)
    reads = outer(1), outer(2), tour.cached_many(source_lag=1)([2])
    reads += (tour.awaiting(tour.namespace(source_lag=1)).get_or_set("3", tour.query),)
    tour.there.post(node.delete_many([f"{tour.key}:{item}" for item in (1, 2, 3)]))
    for row in "old", "new":
        tour.database.row = row
        tour.expect(list(map(tour.here.task, reads)), [row, row, {2: row}, row])
        sleep(1.4)


def a_written_result_is_stored_only_after_its_success(tour):
    # Unlike `tour.query`, it has no optional parameter, whose tag a writer without this reader could not tell.
    price = in_each_worker(lambda service: service.node.cached(ttl="1h", key=f"{tour.key}:{{item}}")(lambda item: None))
    save = in_each_worker(lambda service: service.node.writes(f"{tour.key}:{{item}}", ttl="1h")(tour.query))

    def transaction(service):
        with service.node.deferred():
            with service.node.deferred():
                service.node.writes(f"{tour.key}:{{item}}", ttl="1h")(lambda item: "committed")(1)
            return service.node.get(f"{tour.key}:1")

    tour.here.post(save(1))
    tour.expect(tour.there.get(price.peek(1)), "old")
    tour.expect(tour.here.post(transaction), None)
    tour.expect(tour.there.get(price.peek(1)), "committed")


def a_falsy_result_is_a_hit(tour):
    price = tour.cached(negative_ttl=0.5)
    rows = [0, "", [], False]
    for item, tour.database.row in enumerate(rows):
        tour.here.get(price(item))
    tour.database.row = "new"
    sleep(1)
    tour.expect([tour.there.get(price(item)) for item in range(len(rows))], rows)
