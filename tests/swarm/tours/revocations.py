"""Drills for results and pages that are built from others, at each stage of a partition (docs/guarantees.md)."""

from functools import partial
from time import sleep

from tests.swarm.tours import drills, regions
from tests.swarm.tours.guide import SPREAD_S, in_each_worker, node
from tests.swarm.tours.needs import after
from tests.swarm.tours.pages import Page

_CALM_S = 3  # values from just before a fault are distrusted in any case
_CUT_S = 7


def _reads_built_from(tour, inner, **options):
    """Functions that take a worker. Each reads another kind of entry, which is made of the result of `inner`."""

    def make_batch(service):
        cached = service.node.cached_many(ttl="1h", key=f"{tour.key}-batch:{{}}", **options)
        return cached(lambda ids: dict.fromkeys(ids, inner(service)))

    shown = tour.built_from(inner, "shown", **options)
    page = Page(tour, lambda service, _: shown(service))
    store = tour.namespace(ttl="1h", **options)
    batch = in_each_worker(make_batch)
    handlers = [
        tour.built_from(inner, "stale", stale_ttl="1h", background=False, **options),
        tour.built_from(tour.built_from(inner, "middle", **options), "top", **options),
        lambda service: batch([1])(service)[1],
        lambda service: store.get_or_set("loaded", partial(inner, service))(service),
    ]
    return [lambda worker: page.on(worker).text, *(lambda worker, each=each: worker.task(each) for each in handlers)]


def _revoked_behind_a_cut(built_after_s, read_after_s, tour, *, by_tag=False):
    """The times count from the start of the cut. A tag needs no `partition_ttl`, because results inherit it."""

    def make(service):
        cached = service.node.cached(ttl="1h", key=f"{tour.key}-role:{{item}}", tags=[tour.key], **options)
        return cached(tour.database.query)

    options = {} if by_tag else {"partition_ttl": 1}
    role = in_each_worker(make)
    reads = _reads_built_from(tour, role(1), **options)
    tour.there.task(role(1))
    sleep(_CALM_S + SPREAD_S)
    tour.database.row = "new"
    tour.here.task(node.invalidate_tags(tour.key) if by_tag else role.invalidate(1))
    sleep(built_after_s)
    for build in [tour.meanwhile(read, tour.there) for read in reads]:
        build.result()
    sleep(read_after_s - built_after_s)
    for worker in tour.random.sample([tour.here, tour.there], 2):
        tour.expect([read(worker) for read in reads], ["new"] * len(reads))


def _cutting(place, tour):
    sleep(_CALM_S)
    tour.fault("cut", place, _CUT_S)


@after(regions.an_adapter_can_wait_for_all_regions)
def nothing_that_is_built_from_a_revoked_result_outlasts_the_partition(tour):
    tour.there = tour.worker_on("us-1")
    healed_s = _CUT_S + 5
    second_s = healed_s + 2

    def second_cut(part):
        sleep(second_s)
        part.side_by_side(partial(_cutting, "us"), partial(_revoked_behind_a_cut, 0, healed_s))

    times = [(0, 6), (0, healed_s), (2, healed_s), (0, second_s + healed_s)]
    tour.side_by_side(
        partial(_cutting, "us"),
        second_cut,
        *(partial(_revoked_behind_a_cut, *each) for each in times),
        *(partial(_revoked_behind_a_cut, built_after_s, healed_s, by_tag=True) for built_after_s in (0, 5)),
    )


@after(drills.a_result_from_a_partition_keeps_its_short_ttl)
def a_new_replica_distrusts_the_results_of_an_earlier_partition(tour):
    def deploy(part):
        sleep(_CALM_S + _CUT_S + 5)
        part.fault("deploy", "eu", 0.2)

    tour.side_by_side(partial(_cutting, tour.there.host), deploy, partial(_revoked_behind_a_cut, 0, _CUT_S + 20))
