"""Drills that take each kind of state through a fault (docs/workers.md, memory.md, guarantees.md)."""

from time import sleep

from tests.swarm.tours import drills
from tests.swarm.tours.belongings import Belongings
from tests.swarm.tours.guide import NOTICED_S, SAVED_S, node
from tests.swarm.tours.needs import after, on


def _restart_all(tour):
    for host in tour.set_up.hosts:
        tour.fault("deploy", host, 3)
    tour.recover()


@after(drills.a_request_that_only_reads_waits_for_no_other_host)
def all_state_survives_a_stop_of_all_hosts_and_then_a_crash(tour):
    belongings = Belongings(tour)
    belongings.change()
    _restart_all(tour)
    tour.fault("crash", "all", 0.2)
    tour.recover()
    belongings.check()


@after(drills.a_listing_is_whole_or_says_that_it_is_not)
def all_state_survives_on_the_disk_of_a_host_that_has_only_received_it(tour):
    belongings = Belongings(tour)
    belongings.change()
    sleep(SAVED_S)
    tour.fault("crash", tour.here.host, 0.2, loses_disk=True)
    tour.fault("crash", tour.there.host, 0.2)
    tour.recover()
    belongings.check()


@after(drills.a_wait_that_has_failed_says_so)
def all_state_survives_the_replacement_of_each_host(tour):
    belongings = Belongings(tour)
    belongings.change()
    for host in tour.here.host, tour.there.host, "us-1":
        tour.fault("deploy", host, 0.2, loses_disk=True)
        tour.recover()
    belongings.check()


@after(drills.a_result_from_a_partition_keeps_its_short_ttl)
def all_changes_of_a_cut_off_host_survive_its_crash(tour):
    belongings = Belongings(tour)
    tour.fault("cut", tour.here.host, 9)
    sleep(NOTICED_S)
    belongings.change()
    sleep(SAVED_S)
    tour.fault("crash", tour.here.host, 0.2)
    tour.recover()
    belongings.check()


@after(drills.a_host_catches_up_after_a_pause)
def an_old_disk_undoes_no_change(tour):
    belongings = Belongings(tour)
    tour.fault(tour.random.choice(["deploy", "crash"]), tour.there.host, 200)
    sleep(NOTICED_S)
    belongings.change()
    tour.recover()
    belongings.check()


@after(drills.writes_take_a_detour_around_a_bad_link)
def all_changes_reach_a_region_that_was_cut_off_although_their_writer_is_gone(tour):
    belongings = Belongings(tour)
    tour.fault("cut", "us", 6)
    belongings.change()
    tour.expect(tour.here.task(node.wait_replicated(to="region")).ok)
    tour.fault("crash", tour.here.host, 0.2, loses_disk=True)
    tour.recover()
    belongings.check()


@on(2, "eu", maxsize=100)
def all_state_survives_its_eviction_to_the_disk(tour):
    def flood(name):
        for worker in tour.here, tour.there:
            for number in range(4):
                worker.post(node.set_many(drills.filler(f"{name}-{worker.host}-{number}", 30)))
                sleep(0.6)

    belongings = Belongings(tour)
    flood("first")
    belongings.change()
    flood("second")
    _restart_all(tour)
    belongings.check()


@on(2, "eu", preset=False, one_copy_per_host=False, durable=True)
def each_durable_change_survives_a_crash_of_all_hosts(tour):
    belongings = Belongings(tour)
    belongings.change()
    tour.here.task(tour.node.incr(tour.key))
    tour.fault("crash", "all", 0.2)
    tour.recover()
    belongings.check()
    tour.expect(tour.there.get(node.get(tour.key)), 1)
