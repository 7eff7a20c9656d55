"""Drills in which a replica, a source or a clock fails (docs/waiting.md, workers.md, cached.md)."""

from time import sleep

from crdtcache import LockError, LockNotOwnedError, NoAnswer
from tests.swarm.entry_points import django_cache
from tests.swarm.tours import backends, drills
from tests.swarm.tours.guide import NOTICED_S, SPREAD_S, node
from tests.swarm.tours.needs import after


@after(drills.a_hanging_replica_logs_nobody_out)
def a_worker_without_its_replica_queues_changes_and_guesses_nothing(tour):
    tour.there.post(node.set_many({"taken": "first", "deleted": 1, "copied": "old"}))
    tour.there.post(node.set("tagged", 1, tags=[tour.key]))
    tour.there.post(node.incr("sum", 2))
    tour.here.get(node.get("copied"))
    tour.outage(20)
    tour.there.task(node.set("copied", "new"))
    sleep(NOTICED_S)
    tour.expect(tour.here.task(node.get("copied")), None)
    guesses = tour.node.add("taken", 2), tour.node.touch("taken", 1), tour.node.set("taken", 2, if_absent=True)
    tour.expect(list(map(tour.here.task, guesses)), [False, False, None])
    tour.here.task(node.setdefault("taken", 2))
    for change in node.delete("deleted"), node.invalidate_tags(tour.key), node.set("own", 1), node.set("raced", 1):
        tour.here.task(change)
    tour.expect(tour.here.task(node.get("own")), 1)
    tour.expect(tour.here.task(node.wait_replicated(timeout=0.5)).ok, False)
    tour.there.task(node.set("raced", 2))
    tour.here.task(node.incr("sum", 3))
    with tour.raises(LockError):
        tour.here.task(tour.holding(0, timeout=0))
    tour.recover()
    right = {"taken": "first", "copied": "new", "own": 1, "raced": 2, "sum": 5}
    tour.expect(tour.at_once(node.get_many([*right, "deleted", "tagged"]), 2), [right] * 2)


@after(drills.the_clear_of_django_logs_nobody_out)
def an_adapter_waits_for_its_replica_until_its_outage_timeout(tour):
    def reads_with(**options):
        stores = backends.each_with(tour, **options)
        for store in stores:
            tour.here.task(store.set(tour.key, 1))
        return [store.get(tour.key) for store in stores]

    tour.there.task(lambda service: django_cache.log_in(service, tour.key))
    kinds = reads_with(OUTAGE_TIMEOUT=60), reads_with(OUTAGE_TIMEOUT=6), reads_with(RAISE_ON_OUTAGE=True)
    tour.outage(27)
    sleep(NOTICED_S)
    waiting, hasty, strict = ([tour.meanwhile(tour.here.task, read) for read in reads] for reads in kinds)
    strict.append(tour.meanwhile(tour.here.task, lambda service: django_cache.visit(service, tour.key)))
    with tour.takes(least=1, most=6.5):
        tour.expect(not any(read.result() for read in hasty))
    for read in strict:
        with tour.raises(NoAnswer):
            read.result()
    tour.expect([read.result() for read in waiting], [1] * len(waiting))


@after(drills.the_work_of_a_killed_worker_is_taken_over)
def a_lock_outlasts_its_replica_but_not_a_long_pause_of_its_holder(tour):
    holder = tour.meanwhile(tour.here.task, tour.holding(12, ttl=9, renew=True))
    sleep(2.9)
    tour.fault("kill", tour.here.host, 0.2, process="replica")
    with tour.raises(LockError):
        tour.there.task(tour.holding(0, timeout=7.5))
    first = holder.result()
    holder = tour.meanwhile(tour.here.task, tour.holding(9, ttl=1, renew=True))
    sleep(SPREAD_S)
    tour.fault("stall", tour.here.host, 7, process=tour.here.index)
    tour.expect(tour.there.task(tour.holding(9, timeout=6)) > first)
    with tour.raises(LockNotOwnedError):
        holder.result()


@after(drills.an_empty_host_behind_a_cut_fails_its_probe)
def a_failing_source_is_asked_ever_more_rarely(tour):
    rate = tour.cached(ttl=1, stale_ttl="1h", background=False)
    tour.here.get(rate(1))
    tour.database.row = ConnectionError()
    sleep(1.3)
    tour.here.get(rate(1))
    for pause in 1, 2, 4, 8, 16, 30, 30:
        tour.database.queries = 0
        for seconds, queries in (0.7 * pause, 0), (0.35 * pause, 1):
            sleep(seconds)
            tour.expect((tour.here.get(rate(1)), tour.database.queries), ("old", queries))


@after(drills.partition_ttl_stops_waiting_for_a_member_that_has_ended)
def a_clock_that_is_a_little_behind_reorders_no_writes_and_no_holders(tour):
    tour.fault("skew", tour.there.host, 6, by=-0.4)
    sleep(2)
    for change, right in (node.set("value", "new"), "new"), (node.delete("value"), None):
        tour.here.post(node.set("value", "old"))
        tour.there.post(change)
        tour.expect(tour.here.get(node.get("value")), right)
    first = tour.here.task(tour.holding(0))
    tour.expect(tour.there.task(tour.holding(0, timeout=1)) > first)


@after(drills.a_delete_holds_although_its_whole_side_has_restarted)
def a_job_with_large_values_keeps_the_pace_of_its_region(tour):
    rows = tour.namespace(ttl="1h")
    values = {number: tour.random.randbytes(25_000) for number in range(640)}  # twice what it may be ahead
    tour.fault("throttle", tour.there.host, 5, by=4_000_000)
    with tour.takes(least=1, most=6):
        tour.here.task(rows.set_many(values))
    tour.expect(tour.here.task(node.wait_replicated(to="region", timeout=10)).ok)
    tour.expect(tour.there.task(lambda service: len(rows.of(service))), len(values))
    tour.here.post(rows.clear())
