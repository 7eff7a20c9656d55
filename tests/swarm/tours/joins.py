"""Drills in which a host joins, and loses its source or never has one (docs/workers.md).

After two such faults, the judges of random requests demand little. But a host that passes its probe has claimed to
know the cache, and must not show an old value.
"""

from time import sleep

from tests.swarm import web
from tests.swarm.tours import drills
from tests.swarm.tours.guide import SAVED_S, node, sessions
from tests.swarm.tours.needs import after, on

_READ_S = 2


def _probe_after(seconds):
    def probe(service):
        sleep(seconds)
        return web.fetch(service.apps.flask, "/readyz").status

    return probe


def _expect_unready(tour, hosts, start):
    """The next workers of `hosts`, which `start` brings, fail their probes."""
    probes = [tour.at_next_start(_probe_after(2)) for _ in hosts]
    start()
    tour.expect([probe.result(60) for probe in probes], [503] * len(hosts))


@on(3, "eu", read_s=_READ_S, copies_folders=True, shared_memory=True)
def two_empty_hosts_do_not_make_each_other_ready(tour):
    def replace_both():
        for host in hosts:
            tour.fault("crash", host, 0.2, loses_disk=True)

    hosts = tour.here.host, tour.there.host
    tour.here.post(node.set(tour.key, 1))
    tour.fault("cut", "eu-3", 16)
    _expect_unready(tour, hosts, replace_both)
    tour.recover()
    tour.expect(tour.at_once(node.get(tour.key), 2), [1, 1])


@after(two_empty_hosts_do_not_make_each_other_ready)
def an_old_disk_and_an_empty_host_do_not_make_each_other_ready(tour):
    token = tour.here.task(sessions.log_in("ada"))
    sleep(SAVED_S)
    tour.fault("crash", tour.here.host, 2)
    tour.worker_on("eu-3").task(sessions.log_out(token))
    tour.fault("cut", "eu-3", 20)
    hosts = tour.here.host, tour.there.host
    _expect_unready(tour, hosts, lambda: tour.fault("crash", tour.there.host, 2, loses_disk=True))
    tour.recover()
    tour.expect(tour.at_once(tour.sessions.get(token), 2), [None, None])


@after(drills.a_host_catches_up_after_a_pause)
def a_successor_does_not_wait_anew_for_a_host_that_was_missed(tour):
    token = tour.here.task(sessions.log_in("ada"))
    lost_s = tour.random.choice([5, 10])
    tour.fault("power", tour.there.host, lost_s + 20)
    sleep(lost_s)
    tour.fault("kill", tour.here.host, 0.2, process="replica")
    sleep(0.2)
    with tour.takes(most=12):
        tour.expect(tour.here.get(tour.sessions.get(token)), {"user": "ada"})


@after(two_empty_hosts_do_not_make_each_other_ready)
def a_folder_copy_counts_only_with_the_changes_that_came_after_it(tour):
    """The other hosts confirm changes while the joiner reads its copy, and then end for good."""
    token = tour.here.task(sessions.log_in("ada"))
    tour.here.post(node.set_many({"deleted": "old", "replaced": "old", **drills.filler(tour.key, 20)}))
    sleep(2 * SAVED_S)
    tour.fault("crash", tour.there.host, 0.2, loses_disk=True)
    sleep(0.2 + _READ_S / 4)
    for change in node.delete("deleted"), node.set("replaced", "new"), sessions.log_out(token):
        tour.meanwhile(tour.here.post, change)
    sleep(1.1)
    for host in tour.here.host, "eu-3":
        tour.fault("crash", host, 40, loses_disk=True)  # by then, the joiner has founded the cluster anew
    tour.recover()
    for worker in tour.here, tour.there:
        tour.expect("old" not in worker.get(node.get_many(["deleted", "replaced"])).values())
        tour.expect(worker.task(sessions.get(token)), None)
