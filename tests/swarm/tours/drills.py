"""Tours that bring a fault, and judge what the manual promises for it, mostly with a time."""

from contextlib import suppress
from time import sleep

from django.core.cache import cache

from crdtcache import NoAnswer
from tests.swarm import web
from tests.swarm.entry_points import django_cache
from tests.swarm.tours.guide import SPREAD_S, node, sessions
from tests.swarm.tours.needs import after, on

_QUICK_S = 0.05


def filler(prefix, count, size=100):
    return {f"{prefix}:{number}": str(number).ljust(size) for number in range(count)}


def count_found(worker, values):
    """How many of the `values` a worker can fetch."""
    return worker.task(lambda service: sum(service.node.fetch(key) == value for key, value in values.items()))


@on(2, "eu")
def a_request_that_only_reads_waits_for_no_other_host(tour):
    price = tour.cached()
    token = tour.here.task(sessions.log_in("ada"))
    tour.here.get(price(0))
    tour.fault("delay", tour.there.host, 3, by=0.15)
    for item in 1, 2, 3:
        with tour.takes(most=_QUICK_S):
            tour.here.get(price(item))
            tour.here.get((sessions.aget if tour.is_async else sessions.get)(token))
        reader = tour.meanwhile(tour.here.get, lambda _: _slow_query(tour))
        sleep(0.001)
        writer = tour.meanwhile(tour.here.post, node.set(tour.key, item))
        with tour.takes(most=_QUICK_S):
            reader.result()
        tour.database.takes = 0
        writer.result()
        tour.expect(tour.there.get(node.get(tour.key)), item)


def _slow_query(tour):
    tour.database.takes = 0.005
    return tour.database.aquery() if tour.is_async else tour.database.query()


@on(3, "eu")
def a_slow_host_is_skipped_and_pays_itself(tour):
    tour.fault("delay", tour.there.host, 13, by=0.1)
    for _ in range(16):
        tour.here.task(sessions.log_in("ada"))
        sleep(0.4)
    for number in range(3):
        with tour.takes(most=_QUICK_S):
            tour.here.post(node.set(tour.key, number))
        with tour.takes(most=0.3):
            tour.expect(tour.there.get(node.get(tour.key)), number)
    with tour.takes(least=0.19, most=0.5):
        tour.here.task(node.set(tour.key, "for all"))
        tour.expect(tour.here.task(node.wait_replicated(to="region")).ok)


@on(3, "eu", "us")
def a_wait_that_has_failed_says_so(tour):
    tour.fault("cut", "us", 4)
    with tour.takes(most=_QUICK_S):
        tour.here.post(node.set(tour.key, 1))
    with tour.takes(least=0.49, most=0.6):
        tour.expect(tour.here.task(node.wait_replicated(to="all", timeout=0.5)).ok, False)
    tour.fault("cut", tour.there.host, 6)
    with tour.takes(least=0.9, most=1.1):
        tour.here.post(node.set(tour.key, 2))
    tour.expect(tour.here.task(node.wait_replicated(to="region", timeout=0.5)).ok, False)
    sleep(3.5)
    with tour.takes(most=_QUICK_S):
        tour.here.post(node.set(tour.key, 3))


@on(4, "eu", "us", "ap")
def writes_take_a_detour_around_a_bad_link(tour):
    abroad = tour.worker_on("us-1")
    kind, by = tour.random.choice([("cut", 0), ("delay", 1)])
    tour.fault(kind, "eu", 10, by=by, towards="us")
    for number in range(25):
        tour.here.post(node.set(tour.key, number))
        sleep(0.35)
        if number >= 20:
            tour.expect(abroad.get(node.get(tour.key)), number)
    with tour.takes(most=0.5):
        tour.here.task(node.delete(tour.key))
        tour.expect(tour.here.task(node.wait_replicated(to="all")).ok)


@on(2, "eu")
def a_hanging_replica_logs_nobody_out(tour):
    token = tour.there.task(sessions.log_in("ada"))
    visit = (sessions.aget if tour.is_async else sessions.get)(token)
    tour.outage(27)
    sleep(3.5)
    with tour.takes(most=1.2):
        tour.here.task(node.set(tour.key, "queued"))
        tour.expect(tour.here.task(node.get("absent")), None)
    with tour.takes(least=14, most=21), tour.raises(NoAnswer):
        tour.here.get(visit)
    redeem = node.add(f"{tour.key}-code", 1, ttl=60, confirm="region")
    with tour.raises(NoAnswer):
        tour.here.task(redeem)
    tour.expect(tour.here.get(tour.cached()(1)), "old")
    sleep(9)
    tour.expect(tour.here.get(visit), {"user": "ada"})
    tour.expect(tour.there.get(node.get(tour.key)), "queued")
    tour.expect(tour.there.task(redeem))


@on(2, "eu")
def a_listing_is_whole_or_says_that_it_is_not(tour):
    carts = tour.namespace(ttl="1h")
    tour.there.post(carts.set_many({"ada": 1, "bob": 2}))
    tour.here.get(carts.get("ada"))
    tour.fault("kill", tour.here.host, 0.2, process="replica")
    for _ in range(4):
        with suppress(NoAnswer):
            tour.expect(tour.here.task(lambda service: sorted(carts.of(service))), ["ada", "bob"])
        sleep(0.3)


@on(2, "eu")
def the_work_of_a_killed_worker_is_taken_over(tour):
    def hold(service):
        with service.node.lock(f"{tour.key}-lock", ttl=3, timeout=5, renew=True):
            sleep(tour.database.takes)

    price = tour.cached()
    tour.database.takes = 60
    tour.meanwhile(tour.here.get, price(1))
    tour.meanwhile(tour.here.task, hold)
    sleep(1.5)
    tour.database.takes = 0
    tour.fault("kill", tour.here.host, 0.2, process=tour.here.index)
    with tour.takes(most=5):
        tour.there.get(price(1))
        tour.there.task(hold)


@on(3, "eu")
def partition_ttl_stops_waiting_for_a_member_that_has_ended(tour):
    role = tour.cached(partition_ttl=1)
    tour.fault("crash", "eu-3", 44)
    sleep(41)
    for _ in range(2):
        tour.here.get(role(1))
        sleep(1.3)
    tour.expect(tour.database.queries, 1)


@after(partition_ttl_stops_waiting_for_a_member_that_has_ended)
def an_add_has_one_winner_if_an_ack_overtakes_its_rival(tour):
    """The link of the rivals has just broken. The third host passes an ack on before it passes on the later `add`."""
    for later_s in 0.005, 0.01, 0.015, 0.02:
        claim = node.add(f"{tour.key}-{later_s}", 1)
        tour.fault("reject", tour.there.host, 1, towards=tour.here.host)
        sleep(0.01)
        first = tour.meanwhile(tour.here.task, claim)
        sleep(later_s)
        tour.expect(tour.there.task(claim) + first.result(), 1)
        tour.recover()


@on(2, "eu")
def a_partition_of_minutes_undoes_no_delete_and_ends_no_session(tour):
    token = tour.here.task(sessions.log_in("ada", ttl=15))
    tour.here.post(node.set("known", 1))
    tour.fault("cut", tour.there.host, 180)
    tour.there.task(node.set_many({"unseen": 1, "kept": 1}))
    sleep(1)
    tour.here.task(node.delete_many(["known", "unseen"]))
    for _ in range(19):
        sleep(10)
        tour.expect(tour.here.task(sessions.get(token)), {"user": "ada"})
    for worker in tour.here, tour.there:
        tour.expect(worker.get(node.get_many(["known", "unseen", "kept"])), {"kept": 1})
        tour.expect(worker.task(sessions.get(token)), {"user": "ada"})


@on(3, "eu")
def a_bad_clock_poisons_nothing(tour):
    tour.here.post(node.set("brief", 1, ttl=60))
    tour.fault("skew", tour.there.host, 14, by=tour.random.choice([90, 86_400]))
    tour.there.task(node.set(tour.key, "from the future"))
    sleep(2)
    tour.here.post(node.set(tour.key, "later"))
    tour.expect(tour.worker_on("eu-3").get(node.get_many([tour.key, "brief"])), {tour.key: "later", "brief": 1})
    sleep(10)
    tour.there.post(node.set("corrected", 1, ttl=30))
    tour.expect(28 < tour.here.get(node.ttl("corrected")) < 32)


@on(2, "eu")
def an_empty_host_behind_a_cut_fails_its_probe(tour):
    def probes(service):
        sleep(35)  # longer than the `join_timeout` without the preset
        return web.fetch(service.apps.flask, "/readyz").status

    tour.here.post(node.set(tour.key, 1))
    tour.fault("cut", tour.there.host, 50)
    at_start = tour.at_next_start(probes)
    tour.fault("crash", tour.there.host, 0.2, loses_disk=True)
    tour.expect(at_start.result(60), 503)
    tour.expect(tour.there.get(node.get(tour.key)), 1)


@on(2, "eu", maxsize=100)
def a_full_cache_keeps_its_limit_and_what_is_in_use(tour):
    tour.here.post(node.set("pinned", 1, ttl="1h", pin=True))
    tour.here.post(node.incr("counted"))
    tour.here.post(node.set("used", 1))
    for number in range(8):
        tour.expect(tour.there.get(node.get("used")), 1)
        sleep(1.2)
        tour.there.post(node.set_many(filler(number, 30)))
    for worker in tour.here, tour.there:
        tour.expect(worker.get(node.get_many(["pinned", "counted"])), {"pinned": 1, "counted": 1})
        tour.expect(worker.task(lambda service: len(service.node)) <= 100 + 1)  # and the counter
        tour.expect(count_found(worker, filler(0, 30)), 30)


@on(2, "eu", maxsize=100)
def evicted_values_outlive_the_replacement_of_all_hosts(tour):
    pages = filler(tour.key, 300)
    for key, value in pages.items():
        tour.here.task(node.set(key, value))
        sleep(0.002)
    deleted = filler(tour.key, 10)
    for worker in tour.here, tour.there:
        sleep(2)
        tour.fault("deploy", worker.host, 0.2, loses_disk=True)
        with tour.takes(most=10):
            worker.post(node.delete_many(list(deleted)))
    tour.expect(count_found(tour.there, deleted), 0)
    tour.expect(count_found(tour.there, pages), 290)


@on(3, "eu", maxsize=100, disk=False)
def a_rolling_deploy_keeps_the_values_in_use(tour):
    workers = [tour.worker_on(host) for host in tour.set_up.hosts]
    for worker in workers:
        worker.post(node.set_many(filler(f"{worker.host}-filler", 100)))
        count_found(worker, filler(f"{worker.host}-filler", 100))
    sleep(2)
    used = filler(tour.key, 40)
    tour.here.post(node.set_many(used))
    tour.expect(count_found(tour.here, used), 40)
    for worker in workers:
        sleep(2)
        tour.fault("deploy", worker.host, 0.2)
        worker.task(node.wait_ready())
    sleep(SPREAD_S)
    tour.expect(count_found(tour.there, used), 40)


@on(2, "eu")
def a_crash_of_all_hosts_loses_only_the_last_half_second(tour):
    token = tour.here.task(sessions.log_in("ada"))
    tour.here.post(node.set_many({"brief": 1, "touched": 1}, 4))
    tour.here.post(node.set("tagged", 1, tags=[tour.key]))
    sleep(1)
    for change in node.touch("touched", 600), node.incr("counted"), node.invalidate_tags(tour.key):
        tour.here.post(change)
    tour.here.task(sessions.log_out(token))
    sleep(0.7)
    tour.fault("power", "all", 3)
    tour.expect(tour.there.get(node.get_many(["brief", "touched", "counted", "tagged"])), {"touched": 1, "counted": 1})
    tour.expect(tour.there.task(sessions.get(token)), None)


@on(2, "eu", django=True, session_alias=True)
def the_clear_of_django_logs_nobody_out(tour):
    tour.here.task(lambda service: django_cache.log_in(service, tour.key))
    tour.there.post(lambda _: cache.set(tour.key, 1))
    tour.here.task(lambda _: cache.clear())
    tour.expect(tour.there.task(lambda _: cache.get(tour.key)), None)
    tour.expect(tour.there.task(lambda service: django_cache.visit(service, tour.key)), 0)


@on(2, "eu", join_timeout=2, disk=False)
def a_delete_holds_although_its_whole_side_has_restarted(tour):
    tour.there.post(node.set(tour.key, 1))
    tour.fault("cut", tour.here.host, 180)
    tour.fault("crash", tour.here.host, 0.2)
    tour.here.post(node.delete(tour.key))
    sleep(190)
    tour.expect(tour.at_once(node.get(tour.key), 2), [None, None])


@on(2, "eu")
def a_result_from_a_partition_keeps_its_short_ttl(tour):
    role = tour.cached(partition_ttl=4)
    tour.fault("cut", tour.there.host, 5)
    sleep(4.5)
    tour.here.get(role(1))
    tour.database.row = "new"
    sleep(5)
    tour.expect(tour.there.get(role(1)), "new")


@on(2, "eu")
def a_host_catches_up_after_a_pause(tour):
    token = tour.there.task(sessions.log_in("ada"))
    tour.there.task(sessions.get(token))
    tour.fault("pause", tour.there.host, 6)
    sleep(4.5)
    tour.here.task(sessions.log_out(token))
    tour.expect(tour.there.task(sessions.get(token)), None)


@on(2, "eu", max_bytes=160_000)
def no_older_value_of_a_forgotten_key_returns(tour):
    tour.fault("cut", tour.there.host, 25)
    tour.there.task(node.set(tour.key, "old"))
    sleep(5)
    tour.here.post(node.set(tour.key, "new"))
    for second in range(18):
        tour.here.post(node.set_many(filler(second, 100)))
        sleep(1)
    sleep(8)
    for worker in tour.here, tour.there:
        tour.expect(worker.task(node.fetch(tour.key)) != "old")


@on(2, "eu", max_bytes=160_000, preset=False, one_copy_per_host=False)
def neither_values_nor_keys_outgrow_max_bytes(tour):
    for second in range(30):
        tour.here.post(node.set_many(filler(second, 60, size=500)))
        sleep(1)
    sleep(3)
    for worker in tour.here, tour.there:
        tour.expect(max(worker.task(node.stats())["bytes"], 160_000), 160_000)
