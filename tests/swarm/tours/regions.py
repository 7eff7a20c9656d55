"""Drills with a second region, a partition or a bad link (docs/regions.md, guarantees.md, counters.md)."""

from contextlib import contextmanager
from time import sleep

import pytest

from crdtcache import LockError
from crdtcache.contrib.sessions import Sessions
from crdtcache.testing.engine import network
from tests.swarm.tours import backends
from tests.swarm.tours.guide import NOTICED_S, SPREAD_S, in_each_worker, node, sessions
from tests.swarm.tours.needs import after, on
from tests.swarm.tours.pages import Page


@on(3, "eu", "us")
def a_lock_outlasts_that_of_another_region(tour):
    abroad = tour.worker_on("us-1")
    for options in {"ttl": 30}, {"ttl": 1.5, "renew": True}:
        holder = tour.meanwhile(tour.here.task, tour.holding(3, **options))
        sleep(0.01)  # less than the way abroad
        abroad.task(tour.holding(0.3, timeout=0))
        with tour.raises(LockError):
            tour.there.task(tour.holding(0, timeout=2))
        holder.result()
        tour.there.task(tour.holding(0, timeout=1))
        sleep(1)


def _winners(tour, workers, claim):
    """How many of `workers` get a true result from `claim`, which they call up to 30 ms apart."""
    calls = []
    for worker in tour.random.sample(workers, len(workers)):
        calls.append(tour.meanwhile(worker.task, claim))
        sleep(tour.random.choice([0, 0, 0.0002, 0.03]))
    return sum(bool(call.result()) for call in calls)


@after(a_lock_outlasts_that_of_another_region)
def a_plain_add_has_one_winner_in_its_region(tour):
    for number in range(8):
        key = f"{tour.key}-{number}"
        claim = tour.random.choice([node.add(key, 1), node.set(key, 1, if_absent=True, tags=[tour.key] * (number % 2))])
        tour.expect(_winners(tour, [tour.here, tour.there], claim), 1)


@after(a_lock_outlasts_that_of_another_region)
def a_job_has_one_winner_in_all_regions(tour):
    workers = [tour.here, tour.there, tour.worker_on("us-1")]
    for number in range(8):
        tour.expect(_winners(tour, workers, node.add(f"{tour.key}-{number}", 1, ttl=60, confirm="all")), 1)


@after(a_lock_outlasts_that_of_another_region)
def a_slow_function_runs_once_for_all_regions(tour):
    report = tour.cached()
    workers = [tour.here, tour.worker_on("us-1")]
    tour.database.takes = 2
    for items in (1, 2), (3, 3):  # the first runs tell how slow it is
        for call in [tour.meanwhile(worker.get, report(item)) for worker, item in zip(workers, items, strict=True)]:
            call.result()
    tour.expect(tour.database.queries, 3)


@after(a_lock_outlasts_that_of_another_region)
def nothing_that_is_made_of_a_regional_value_leaves_its_region(tour):
    def make(service):
        inner = service.node.cached(ttl="1h", key=f"{tour.key}-inner:{{item}}", regional=True)(tour.database.query)
        return service.node.cached(ttl="1h", key=f"{tour.key}-outer:{{item}}")(lambda item: inner(1))

    def save(service):
        profile.of(service)
        service.node.writes(f"{tour.key}:{{item}}")(lambda item: "saved")(2)

    profile = tour.cached(regional=True)
    batch = tour.cached_many(regional=True, key=f"{tour.key}-batch:{{}}")
    outer = in_each_worker(make)
    page = Page(tour, lambda service, _: profile(1)(service))
    abroad = tour.worker_on("us-1")
    tour.here.post(save)
    for worker in tour.here, abroad:
        row = tour.database.row = worker.host
        tour.expect([worker.task(outer(1)), worker.get(batch([1])), page.on(worker).text], [row, {1: row}, row])
        sleep(SPREAD_S)
    tour.expect(abroad.get(node.get(f"{tour.key}:2")), None)
    for number, change in enumerate([profile.invalidate(1), node.delete(f"{tour.key}:1"), profile.cache_clear()]):
        tour.database.row = number
        abroad.post(change)
        sleep(SPREAD_S)
        tour.expect(tour.here.get(profile(1)), number)
        sleep(SPREAD_S)


@after(a_lock_outlasts_that_of_another_region)
def a_wait_covers_the_nodes_that_it_names(tour):
    wait = node.areplicated if tour.is_async else node.wait_replicated

    def reached():
        tour.here.task(node.set(tour.key, 1))
        choices = "one", "region", "majority", "regions", "all", 1, 2
        return [to for to in choices if tour.here.task(wait(to=to, timeout=0.3)).ok]

    tour.fault("cut", "us", 2)
    tour.expect(reached(), ["one", "region", "majority", 1])
    tour.recover()
    tour.fault("cut", tour.there.host, 2)
    tour.expect({"region", "all", 2} & set(reached()), set())
    tour.recover()
    tour.fault("cut", tour.here.host, 3)
    tour.expect(reached(), [])
    version = tour.here.task(node.set(tour.key, 2))
    tour.expect(tour.there.task((node.aseen if tour.is_async else node.wait_seen)(str(version), 0.3)), False)


@on(3, "eu", "us", django=True, session_alias=True)
def an_adapter_can_wait_for_all_regions(tour):
    abroad = tour.worker_on("us-1")
    for adapter in backends.each_with(tour, WAIT_FOR="all"):
        for run in tour.here.task, tour.here.post:
            run(adapter.set(tour.key, 1))
            sleep(SPREAD_S)
            tour.expect(abroad.task(adapter.get(tour.key)), 1)
            run(adapter.delete(tour.key))
            tour.expect(not abroad.task(adapter.get(tour.key)))


@after(an_adapter_can_wait_for_all_regions)
def changes_overtake_the_backlog_of_a_thin_link(tour):
    abroad = tour.worker_on("us-1")
    tour.here.post(node.set_many({"deleted": "old", "replaced": "old"}))
    tour.fault("throttle", "us", 10, by=50_000)
    for number in range(20):
        tour.here.post(node.set_many({(number, part): tour.random.randbytes(10_000) for part in range(4)}))
        sleep(0.25)
    new = tour.random.randbytes(10_000)
    tour.here.post(node.delete("deleted"))
    tour.here.post(node.set("replaced", new))
    sleep(3)
    tour.expect("old" not in abroad.get(node.get_many(["deleted", "replaced"])).values())
    tour.recover()
    tour.expect(abroad.get(node.get("replaced")) == new)


@contextmanager
def _with_room_for_a_handshake():
    """That of TLS, with its post-quantum keys, is too large for the usual choke, which then acts as a plain cut."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(network, "_CHOKED_BYTES", 3_500)
        yield


@on(2, "eu")
@_with_room_for_a_handshake()
def a_revoked_value_ends_behind_a_link_that_passes_only_small_packets(tour):
    role = tour.cached(partition_ttl=1)
    users = range(40)
    for user in users:
        tour.there.post(role(user))
    sleep(3)  # values from just before a fault are distrusted in any case
    tour.fault("choke", tour.there.host, 16)
    tour.database.row = "new"
    tour.here.task(node.set(f"{tour.key}-large", tour.random.randbytes(4_000)))
    sleep(SPREAD_S)
    tour.here.task(role.cache_clear())
    sleep(1 + 3.5)
    for user in users:  # the link comes and goes meanwhile
        tour.expect(tour.there.get(role(user)), "new")
        sleep(0.25)


@on(3, "eu", "us", django=True, session_alias=True)
def partition_ttl_bounds_each_kind_of_read_and_spares_counters_and_pins(tour):
    rights = tour.namespace(ttl="1h", partition_ttl=1)
    role = tour.cached(key=f"{tour.key}-role:{{item}}", partition_ttl=1, stale_ttl="1h")
    roles = tour.cached_many(key=f"{tour.key}-roles:{{}}", partition_ttl=1)
    page = Page(tour, lambda service, _: role(2)(service))
    stores = [rights, *backends.each_with(tour, PARTITION_TTL=1)]
    reads = [role(1), roles([1]), rights.get_many(["ada"]), rights.peek("ada"), tour.awaiting(rights).fetch("ada")]
    reads += [store.get("ada") for store in stores]

    def are_old():
        return ["old" in str(found) for found in (*map(tour.here.task, reads), page.on(tour.here).text)]

    for write in rights.incr("count"), rights.set("pin", 1, pin=True), *[store.set("ada", "old") for store in stores]:
        tour.there.post(write)
    tour.here.get(role(3))
    are_old()
    tour.database.row = "new"
    sleep(2)
    tour.expect(are_old(), [True] * (len(reads) + 1))
    tour.fault("cut", "us", 7)
    sleep(1 + 3.5)
    tour.expect(are_old(), [False] * (len(reads) + 1))
    tour.expect(tour.here.get(rights.get_many(["count", "pin"])), {"count": 1, "pin": 1})
    tour.database.row = ConnectionError()
    with tour.raises(ConnectionError):
        tour.here.get(role(3))


@after(partition_ttl_bounds_each_kind_of_read_and_spares_counters_and_pins)
def the_changes_of_both_sides_merge_at_the_heal(tour):
    abroad = tour.worker_on("us-1")
    carts = tour.namespace(ttl="1h")
    brief = in_each_worker(lambda service: Sessions(service.node, ttl=7, name="brief"))
    left, banned = (tour.here.task(sessions.log_in(user)) for user in ("ada", "bob"))
    used = tour.here.task(brief.log_in("eve"))
    tour.here.post(node.set_many({"extended": 1, "deleted": 1, "replaced": 1}, 8))
    tour.here.post(node.set("tagged", 1, tags=[tour.key]))
    sleep(SPREAD_S)
    tour.fault("cut", "us", 10)
    sleep(NOTICED_S)
    earlier = [carts.set("before", 1), node.set("unseen", 1), node.incr("sum", 2), node.delete("revived")]
    between = [carts.clear(), node.delete("unseen"), node.incr("sum", 3), node.set("revived", 1)]
    between += [node.delete("deleted"), node.set("replaced", 2), node.invalidate_tags(tour.key)]
    between += [tour.sessions.log_out(left), tour.sessions.log_out_everywhere("bob")]
    later = [node.touch(key, "1h") for key in ("extended", "deleted", "replaced")]
    later += [carts.set("after", 1), node.set("tagged", 2, tags=[tour.key])]
    later += [tour.sessions.save(token, {"cart": 1}) for token in (left, banned)]
    one, other = tour.random.sample([tour.here, abroad], 2)
    for worker, changes in (one, earlier), (other, between), (one, later):
        for change in changes:
            worker.post(change)
        sleep(SPREAD_S)
    for _ in range(4):
        tour.expect(one.get(tour.awaiting(brief).get(used)), {"user": "eve"})
        sleep(4)
    right = {"extended": 1, "replaced": 2, "sum": 5, "revived": 1}
    for worker in one, other:
        tour.expect(worker.get(node.get_many([*right, "deleted", "unseen", "tagged"])), right)
        tour.expect(worker.get(carts.get_many(["before", "after"])), {"after": 1})
        tour.expect([worker.task(sessions.get(token)) for token in (left, banned)], [None, None])
        tour.expect(worker.task(brief.get(used)), {"user": "eve"})
