"""Drills for what a call says about itself in a fault, and after it (docs/waiting.md, counters.md, workers.md)."""

from time import sleep

from crdtcache import LockNotOwnedError, NoAnswer
from tests.swarm import web
from tests.swarm.tours import drills, regions
from tests.swarm.tours.guide import NOTICED_S, SPREAD_S, node, sessions
from tests.swarm.tours.needs import after


def _conditions(service):
    return {record["kind"] for record in service.node.status()["condition_records"]}


def _probe(service):
    return web.fetch(service.apps.flask, "/readyz").status


@after(drills.the_work_of_a_killed_worker_is_taken_over)
def a_holder_knows_whether_an_outage_has_cost_it_its_lock(tour):
    def holder(right, **options):
        def script(part):
            owned = []

            def hold(service):
                with service.node.lock(part.key, **options) as held:
                    for seconds in 0, 6, 9:  # before, in and after the outage
                        sleep(seconds)
                        owned.append(held.owned())

            error = part.meanwhile(part.here.task, hold).exception()
            part.expect(owned, right)
            part.expect(error is None if all(right) else isinstance(error, LockNotOwnedError))

        return script

    def outage(part):
        sleep(0.3)
        part.fault("stall", part.here.host, 8, process="replica")

    lost = [True, False, False]
    kept = [True, True, True]
    holders = holder(lost, ttl=3), holder(lost, ttl=3, renew=True), holder(kept, ttl=13, renew=True)
    tour.side_by_side(outage, *holders, holder(kept, ttl=60))


@after(drills.the_work_of_a_killed_worker_is_taken_over)
def no_call_reports_a_success_without_its_replica(tour):
    carts = tour.namespace(ttl="1h")
    token = tour.there.task(sessions.log_in("ada"))
    tour.there.post(carts.set("ada", "old"))
    tour.there.post(tour.cached()(1))
    tour.outage(27)
    sleep(NOTICED_S)
    version = str(tour.there.task(node.set(tour.key, 1)))
    raising = [tour.sessions.save(token, {"cart": 1}), tour.sessions.log_in("bob")]
    raising += [lambda service: len(carts.of(service)), lambda service: list(carts.of(service).items())]
    calls = [tour.meanwhile(tour.here.task, call) for call in raising]
    tour.expect(tour.here.task(node.wait_seen(version, 0.2)), False)
    tour.expect(tour.here.task(tour.node.set(f"{tour.key}:ada", "new", tags=[tour.key])), None)
    tour.database.row = "new"
    tour.here.task(tour.cached().cache_clear())  # it is one queued write, which the waits below do not confirm
    for to in "one", "region", "majority", "all":
        tour.expect(bool(tour.here.task(node.wait_replicated(to=to, timeout=0.2))), False)
    tour.expect("host" in tour.here.task(_conditions))
    tour.expect([type(call.exception()) for call in calls], [NoAnswer] * len(calls))
    with tour.takes(most=SPREAD_S):  # a timeout counts from the start of the outage
        tour.expect(tour.here.task(tour.node.fetch(tour.key, "default")), "default")
    tour.recover()
    tour.expect("host" not in tour.here.task(_conditions))
    sleep(SPREAD_S)
    tour.expect(tour.there.get(tour.cached()(1)), "new")
    tour.expect(tour.here.task(node.wait_seen(version)))
    tour.here.task(node.wait_replicated(to="region"))  # it may report the value that was not stored
    tour.expect(tour.here.task(node.wait_replicated(to="region")).why, "")
    tour.expect(tour.there.get(carts.get("ada")), None)


@after(drills.a_listing_is_whole_or_says_that_it_is_not)
def a_lost_increment_is_reported_once(tour):
    def count_and_wait(service):
        service.node.incr(tour.key)
        sleep(12)
        return [service.node.wait_replicated().ok for _ in range(2)]

    tour.here.post(node.incr(tour.key))
    tour.fault("stall", tour.here.host, 2, process="replica")
    waits = tour.meanwhile(tour.here.task, count_and_wait)
    sleep(0.5)
    tour.fault("kill", tour.here.host, 0.2, process="replica")
    tour.expect(waits.result(), [False, True])
    tour.expect(tour.there.get(node.get(tour.key)), 1)


@after(regions.an_adapter_can_wait_for_all_regions)
def each_partition_is_reported_while_it_lasts(tour):
    abroad = tour.worker_on("us-1")
    heard = []
    tour.here.get(tour.cached(partition_ttl=1)(1))
    tour.here.task(node.on("peer_up", "peer_down", lambda event: heard.append(event.kind)))
    for _ in range(2):
        heard.clear()
        tour.fault("cut", "us", 7)
        tour.here.task(node.set(tour.key, 1))
        result = tour.here.task(node.wait_replicated(to="all", timeout=0.5))
        tour.expect((bool(result), len(result.missing), bool(result.why)), (False, 1, True))
        sleep(5)
        tour.expect("partition-ttl" in tour.here.task(_conditions))
        tour.expect(tour.here.task(node.status())["regions"]["us"]["lag_ms"] > 3_000)
        tour.expect(abroad.task(_probe), 200)
        tour.recover()
        sleep(2)
        tour.expect("partition-ttl" not in tour.here.task(_conditions))
        tour.expect(heard[:1] + heard[-1:], ["peer_down", "peer_up"])
        result = tour.here.task(node.wait_replicated(to="all"))
        tour.expect((result.ok, result.missing, result.why), (True, [], ""))


@after(drills.a_request_that_only_reads_waits_for_no_other_host)
def a_paused_host_delays_one_response_and_that_is_counted(tour):
    for number in range(2):
        tour.here.post(node.set(tour.key, "old"))
        tour.there.get(node.get(tour.key))
        before = tour.here.task(node.stats())["waits_timed_out"]
        tour.fault("pause", tour.there.host, 1.4)
        for least, most in (0.9, 1.1), (0, SPREAD_S):
            with tour.takes(least=least, most=most):
                tour.here.post(node.set(tour.key, number))
        tour.expect(tour.here.task(node.stats())["waits_timed_out"] > before)
        tour.recover()


@after(drills.an_empty_host_behind_a_cut_fails_its_probe)
def a_host_with_a_recent_disk_waits_half_a_minute_for_its_peers(tour):
    def probes(service):
        return [_probe(service), service.node.wait_ready(1), service.node.wait_ready(35), _probe(service)]

    tour.fault("cut", tour.there.host, 45)
    at_start = tour.at_next_start(probes)
    tour.fault("crash", tour.there.host, 0.2)
    with tour.takes(least=25, most=40):
        tour.expect(at_start.result(60), [503, False, True, 200])
