"""The backends of Django, Flask-Caching and dogpile.cache (docs/django.md, frameworks.md)."""

from fractions import Fraction
from time import sleep

from django.core.cache import caches

from tests.swarm.tours import backends
from tests.swarm.tours.guide import SPREAD_S, Remote


def the_clear_of_an_adapter_waits_and_spares_other_prefixes(tour):
    own, other = (backends.of_the_framework(tour, prefix) for prefix in (tour.key, f"{tour.key}s"))
    tour.there.post(own.set("key", "own"))
    tour.there.post(other.set("key", "other"))
    tour.expect(tour.there.get(own.get("key")), "own")
    tour.here.task(own.clear())
    tour.expect([tour.there.get(each.get("key")) for each in (own, other)], [None, "other"])


def each_write_of_an_adapter_has_its_timeout(tour):
    cache = backends.of_the_framework(tour, tour.key)
    writes = [cache.set("set", "a", 2), cache.add("add", "a", 2), cache.set_many({"many": "a"}, 2)]
    writes += [cache.add("count", 1, 2), (cache.incr if tour.set_up.django else cache.inc)("count")]
    writes += [cache.set("again", "a", 60), cache.get("again"), cache.set("again", "a", 2)]
    keys = ["set", "add", "many", "count", "again"]
    if tour.set_up.django:
        writes += [cache.get_or_set("loaded", "a", 2), cache.set("touched", "a"), cache.touch("touched", 2)]
        keys += ["loaded", "touched"]
    for write in writes:
        tour.here.post(write)
    for right in keys, []:
        sleep(1.3)
        tour.expect([key for key in keys if tour.there.get(cache.get(key))], right)


def a_value_that_is_stored_unchanged_lives_on(tour):
    cache = backends.of_flask(tour.key, SLIDING=tour.random.random() < 0.5)

    def save_again(service):
        backend = caches["sessions"] if tour.set_up.django else cache.of(service)
        found = backend.get(tour.key)
        backend.set(tour.key, {"user": "ada"}, 2)
        return found

    tour.here.post(save_again)
    for worker in tour.there, tour.here:
        sleep(1.7)
        tour.expect(worker.post(save_again), {"user": "ada"})
    sleep(2.4)
    tour.expect(tour.there.post(save_again), None)


def a_pickle_needs_the_right_signature(tour):
    tour.here.post(backends.of_flask(tour.key).set("key", Fraction(1, 3)))
    readers = (
        backends.of_flask(tour.key),
        backends.of_flask(tour.key, secret="another"),
        backends.of_flask(tour.key, PICKLE=False),
    )
    same, other, refusing = (tour.there.get(reader.get("key")) for reader in readers)
    tour.expect((same, refusing), (Fraction(1, 3), None))
    if not tour.set_up.django:  # its node has a key, which takes the place of those of the apps
        tour.expect(other, None)


def one_process_creates_a_value_of_dogpile(tour):
    create = backends.of_dogpile(distributed_lock=True).get_or_create(tour.key, tour.database.query)
    tour.database.takes = 0.5
    calls = [tour.meanwhile(worker.task, create) for worker in (tour.here, tour.there)]
    tour.expect(([call.result() for call in calls], tour.database.queries), (["old"] * 2, 1))


def a_value_that_is_stored_unchanged_undoes_no_change(tour):
    cache = backends.of_flask(tour.key)

    def backend_of(service):
        return caches["default"] if tour.set_up.django else cache.of(service)

    def save_again(service):
        found = backend_of(service).get(tour.key)
        sleep(0.2)
        backend_of(service).set(tour.key, found, 60)

    backend = Remote(backend_of)
    tour.here.post(backend.set(tour.key, "old", 60))
    saving = tour.meanwhile(tour.here.task, save_again)
    sleep(0.1999)  # so the change is still on its way
    tour.there.task(backend.set(tour.key, "new", 60))
    saving.result()
    sleep(SPREAD_S)
    tour.expect(tour.at_once(backend.get(tour.key), 2), ["new"] * 2)


def each_removal_of_an_adapter_waits_without_the_middleware(tour):
    cache = backends.of_the_framework(tour, tour.key)
    removals = [cache.delete("key"), cache.delete_many(["key"] if tour.set_up.django else "key")]
    if tour.set_up.django:
        removals += [cache.set("key", 1, 0), cache.set_many({"key": 1}, 0), cache.touch("key", 0)]
        removals.append(cache.delete_pattern("k?y"))
    tour.here.post(cache.set("keys", "kept"))
    for removal in removals:
        tour.here.post(cache.set("key", "old"))
        tour.expect(tour.there.get(cache.get("key")), "old")
        tour.here.task(removal)
        tour.expect([tour.there.get(cache.get(key)) for key in ("key", "keys")], [None, "kept"])


def all_callers_of_an_adapter_agree_on_the_first_value(tour):
    cache = backends.of_the_framework(tour, tour.key)
    for value in 0, 1, "text":
        tour.expect(sum(tour.at_once(cache.add(f"added-{value}", value))), 1)
    if tour.set_up.django:
        calls = [tour.meanwhile(each.task, cache.get_or_set("code", each.host)) for each in (tour.here, tour.there)]
        tour.expect(calls[0].result(), calls[1].result())
