"""Drills of what keeps a read in its worker: copies in shared memory, and extensions that are only noted.

Either acts on an entry later than the call that has caused it, so a removal may come in between (docs/workers.md).
"""

from functools import partial
from time import sleep

from tests.swarm.plan import NOTED_TTL
from tests.swarm.tours import drills, joins, regions
from tests.swarm.tours.guide import SAVED_S, SPREAD_S, node, sessions
from tests.swarm.tours.needs import after

_DUE_S = NOTED_TTL / 30 + 0.2  # from then on, a read extends an entry
_SENT_S = 1.2  # by then, a keepalive has taken the note to the replica


def _ended_beside_a_read(reader, remover, read_at, tour):
    """`reader` notes an extension `read_at` seconds after `remover` has ended the entry, or before that."""
    carts = tour.namespace(ttl=NOTED_TTL, sliding=True)
    token = reader.task(sessions.log_in(tour.key, ttl=NOTED_TTL))
    reader.post(carts.set("ada", 1))
    reads = tour.sessions.get(token), tour.awaiting(carts).get("ada")
    log_out = tour.random.choice([sessions.log_out(token), sessions.log_out_everywhere(tour.key)])
    sleep(_DUE_S + 1 + min(read_at, 0))
    steps = [(reader.get, reads), (remover.task, (carts.delete("ada"), log_out))]
    for serve, handlers in steps if read_at < 0 else reversed(steps):
        for handler in handlers:
            tour.meanwhile(serve, handler)
        sleep(abs(read_at))
    sleep(5)
    for worker in reader, remover:
        tour.expect((read_at, [worker.get(read) for read in reads]), (read_at, [None, None]))


@after(regions.a_lock_outlasts_that_of_another_region)
def a_noted_extension_undoes_no_log_out(tour):
    def cut(tour):
        sleep(_DUE_S + 0.9)
        tour.fault("cut", "us", 2)

    removers = tour.here, tour.there, tour.worker_on("us-1")
    cases = [(tour.here, remover, read_at) for remover in removers for read_at in (-0.3, -0.001, 0.0001, 0.3)]
    tour.side_by_side(cut, *(partial(_ended_beside_a_read, *case) for case in cases))


@after(joins.two_empty_hosts_do_not_make_each_other_ready)
def a_noted_extension_outlasts_its_replica_and_the_orderly_end_of_its_worker(tour):
    carts = tour.namespace(ttl=NOTED_TTL, sliding=True)
    faults = {"none": {}, "kill": {"process": "replica"}, "reload": {}, "deploy": {}}
    tour.there.post(carts.set_many(dict.fromkeys(faults, 1)))
    sleep(_DUE_S + 2)
    for kind, options in faults.items():
        tour.expect(tour.here.task(carts.get(kind)), 1)
        read_at = tour.now()
        if kind != "none":
            tour.fault(kind, tour.here.host, 0.2, **options)
        sleep(_SENT_S)
        tour.recover()
        left_s = tour.there.task(node.ttl(f"{tour.key}:{kind}"))
        tour.expect((kind, tour.now() + left_s >= read_at + NOTED_TTL - 0.01), (kind, True))


@after(joins.two_empty_hosts_do_not_make_each_other_ready)
def each_change_ends_a_copy_that_no_worker_has_asked_for(tour):
    """A restart and a join fill the shared memory by themselves, in steps."""
    for loses_disk in False, True:
        rows = drills.filler(f"{tour.key}-{loses_disk}", 600, size=10)
        keys = tour.random.sample(list(rows), 12)
        tour.there.post(node.set_many(rows))
        for key in keys[::4]:
            tour.there.post(node.set(key, "tagged", tags=[key]))
        sleep(SAVED_S)
        tour.fault("deploy", tour.here.host, 0.2, loses_disk=loses_disk)
        tour.here.task(node.wait_ready())
        for number, key in enumerate(keys):
            changes = node.invalidate_tags(key), node.delete(key), node.expire(key, 0), node.set(key, "new")
            tour.there.post(changes[number % 4])
            tour.expect(tour.here.task(node.fetch(key)), "new" if number % 4 == 3 else None)
            sleep(tour.random.choice([0, 0.002, SPREAD_S]))
        tour.recover()
