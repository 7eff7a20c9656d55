"""Plain values, namespaces, events and the adapters (docs/values.md, events.md, waiting.md, django.md)."""

from datetime import date
from decimal import Decimal
from time import sleep

from django.core.cache import cache

from tests.swarm.tours.guide import SPREAD_S, Remote, node


def a_value_arrives_as_it_was_stored(tour):
    values = [0, False, "", b"\0", 2**70, -0.5, (1, [2]), {"a": {1: None}}, date(2020, 2, 29), Decimal("1.50")]
    stored = {f"{tour.key}:{number}": value for number, value in enumerate(values)}
    tour.here.post(node.set_many(stored))
    tour.expect(repr(tour.there.get(node.get_many(list(stored)))), repr(stored))
    tour.here.post(node.set(tour.key, ["tea"]))
    tour.there.get(node.get(tour.key)).append("changed by a caller")
    tour.expect(tour.there.get(node.get(tour.key)), ["tea"])


def an_expiry_is_the_same_on_all_hosts(tour):
    keys = plain, kept, longer, shorter, replaced = [f"{tour.key}:{number}" for number in range(5)]
    tour.here.post(node.set_many(dict.fromkeys(keys, 1), 2))
    tour.there.post(node.set(kept, 2, keep_ttl=True))
    tour.there.post(node.touch(longer, 60))
    tour.there.post(node.touch(shorter, 1))
    tour.there.post(node.set(replaced, 2, 60))
    for seconds, right in (1.7, [plain, kept, longer, replaced]), (0.6, [longer, replaced]):
        sleep(seconds)
        for worker in map(tour.worker_on, tour.set_up.hosts):
            tour.expect(list(worker.get(node.get_many(keys))), right)
    tour.expect(tour.here.post(node.touch(plain, 60)), False)


def a_conditional_write_respects_the_value_of_another_host(tour):
    tour.here.post(node.set(tour.key, "first"))
    tour.expect(tour.there.post(node.add(tour.key, "second")), False)
    tour.expect(tour.there.post(node.setdefault(tour.key, "second")), "first")
    tour.there.post(node.set(tour.key, "second", if_absent=True))
    tour.expect(tour.here.get(node.get(tour.key)), "first")


def a_read_extends_a_sliding_entry(tour):
    carts = tour.namespace(ttl=2, sliding=True)
    tour.here.post(carts.set_many({"read": 1, "in a batch": 2, "peeked": 3}))
    sleep(1.5)
    for read in carts.get("read"), carts.get_many(["in a batch"]), carts.peek("peeked"):
        tour.there.task(read)
    sleep(1.5)
    tour.expect(tour.here.task(carts.get_many(["read", "in a batch", "peeked"])), {"read": 1, "in a batch": 2})


def a_clear_ends_at_the_border_of_its_namespace(tour):
    carts = tour.namespace(ttl="1h")
    tour.here.post(node.set(f"{tour.key}s:ada", "outside"))
    tour.here.post(carts.set_many({"ada": 1, "bob": 2}))
    tour.expect(tour.there.task(lambda service: sorted(carts.of(service))), ["ada", "bob"])
    tour.there.post(carts.clear())
    tour.here.post(carts.set("bob", 3))
    tour.expect(tour.here.get(carts.get_many(["ada", "bob"])), {"bob": 3})
    tour.expect(tour.there.get(node.get(f"{tour.key}s:ada")), "outside")


def a_clear_of_a_function_spares_other_keys(tour):
    tour.here.post(node.set(f"{tour.key}:pinned", 1, ttl="1h", pin=True))
    tour.here.post(node.set(f"{tour.key}:cart", 2, ttl="1h"))
    tour.there.post(tour.cached().cache_clear())
    tour.expect(tour.here.get(node.get(f"{tour.key}:cart")), 2)
    tour.expect(tour.here.get(node.get(f"{tour.key}:pinned")), 1)


def a_version_can_be_awaited_on_any_host(tour):
    for worker in map(tour.worker_on, tour.set_up.hosts):
        worker.task(node.get(tour.key))
        version = tour.here.task(node.set(tour.key, worker.host))
        tour.expect(worker.task(node.wait_seen(str(version))))
        tour.expect(worker.task(node.get(tour.key)), worker.host)


def a_handler_hears_the_changes_of_another_host(tour):
    heard = []
    for kind in "set", "deleted", "expired":
        tour.there.task(node.on(kind, lambda event: heard.append(event.kind), prefix=tour.key))
    for change in node.set(tour.key, 1), node.delete(tour.key), node.set(tour.key, 2, ttl=0.5):
        sleep(SPREAD_S)
        tour.here.post(change)
    sleep(1.6)
    tour.expect(heard, ["set", "deleted", "set", "expired"])


def an_adapter_behaves_as_on_redis(tour):
    adapter = Remote(lambda service: cache if tour.set_up.django else service.flask_cache().cache)
    key = tour.key
    steps = [(adapter.add(key, 1, 60), 1), (adapter.add(key, 2, 60), 1)]
    if tour.set_up.django:
        steps += [(adapter.incr(key), 2), (adapter.set(key, 3, version=2), 2), (adapter.set(key, 4, 0), None)]
        steps += [(adapter.set(key, 5, None), 5), (adapter.delete_pattern(f"{key}*"), None)]
    else:
        steps += [(adapter.inc(key), 2), (adapter.dec(key), 1), (adapter.set(key, 4, 0), 4)]
    for change, right in steps:
        tour.here.post(change)
        tour.expect(tour.there.get(adapter.get(key)), right)
