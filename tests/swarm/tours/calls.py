"""The options of single calls, on the node and on a namespace, sync and async (docs/values.md, events.md)."""

from time import sleep, time

from tests.swarm.tours.guide import SPREAD_S, node


def _stores(tour):
    return tour.node, tour.awaiting(tour.namespace(ttl="1h"))


def _each_write(tour, store, **ttl):
    """Handlers that store a value, by their keys."""
    writes = {
        "set": lambda key: store.set(key, 1, **ttl),
        "tagged": lambda key: store.set(key, 1, tags=[tour.key], **ttl),
        "pinned": lambda key: store.set(key, 1, pin=True, **ttl),
        "if absent": lambda key: store.set(key, 1, if_absent=True, **ttl),
        "deadline": lambda key: store.set(key, 1, expires_at=time() + 2),
        "many": lambda key: store.set_many({key: 1}, **ttl),
        "add": lambda key: store.add(key, 1, **ttl),
        "confirmed": lambda key: store.add(key, 1, confirm="region", **ttl),
        "default": lambda key: store.setdefault(key, 1, **ttl),
        "loaded": lambda key: store.get_or_set(key, tour.query, **ttl),
        "incr": lambda key: store.incr(key, **ttl),
        "decr": lambda key: store.decr(key, **ttl),
    }
    return {f"{tour.key}-{name}": write(f"{tour.key}-{name}") for name, write in writes.items()}


def each_kind_of_write_has_its_ttl_or_that_of_its_namespace(tour):
    choices = [(store, {"ttl": 2}) for store in _stores(tour)] + [(tour.awaiting(tour.namespace(ttl=2)), {})]
    for store, ttl in choices:
        writes = _each_write(tour, store, **ttl)
        for write in writes.values():
            tour.here.task(write)
        for right in set(writes), set():
            sleep(1.2)
            tour.expect(set(tour.there.get(store.get_many(list(writes)))), right)


def each_kind_of_read_misses_a_value_that_has_ended(tour):
    carts = tour.namespace(ttl="1h")

    def reads(service):
        found = []
        for store, key in (carts.of(service), "ada"), (service.node, f"{tour.key}:ada"):
            found += [store.get(key), store.peek(key), store.fetch(key), store.get_many([key]), key in store]
        return [bool(each) for each in (*found, list(carts.of(service).items()))]

    store = tour.awaiting(carts)
    endings = store.delete("ada"), store.clear(), store.touch("ada", 0.1), carts.expire("ada", 0), carts.pop("ada")
    for ending in *endings, carts.delete_many(["ada"]), tour.node.invalidate_tags(tour.key):
        tour.here.post(store.set("ada", 1, tags=[f"{tour.key}-first", tour.key, f"{tour.key}-last"]))
        tour.expect(tour.there.task(reads), [True] * 11)
        tour.here.post(ending)
        sleep(0.4)
        tour.expect(tour.there.task(reads), [False] * 11)


def the_conditions_of_a_set_hold_across_hosts(tour):
    key = tour.key
    for store in _stores(tour):
        steps = [
            (store.set(key, 1, if_present=True), None),
            (store.set(key, 2, 50, if_absent=True), 2),
            (store.set(key, 3, if_absent=True), 2),
            (store.set(key, 4, if_present=True, keep_ttl=True), 4),
            (store.incr(key, 3), 7),
        ]
        for write, right in steps:
            tour.random.choice([tour.here, tour.there]).post(write)
            tour.expect(tour.there.get(store.get(key)), right)
        tour.expect(48 < tour.there.get(store.ttl(key)) <= 50)
        tour.here.get(store.touch(key, 500))
        tour.expect(498 < tour.there.get(store.ttl(key)) <= 500)
        tour.here.get(store.set(key, 1, None))
        tour.expect([tour.there.get(read(key)) for read in (store.get, store.expires_at)], [1, None])


def no_read_extends_a_deadline_or_shortens_an_entry(tour):
    carts = tour.awaiting(tour.namespace(ttl=2, sliding=True))
    sliding = ["fetched", "default", "loaded", "touched"]
    ending = ["deadline", "expired", "kept", "through the node"]
    writes = [carts.set_many(dict.fromkeys(sliding + ending, 1)), carts.set("long", 1, 60), carts.expire("expired", 2)]
    writes += [carts.set(key, 1, expires_at=time() + 2) for key in ("deadline", "kept", "touched")]
    for write in *writes, carts.set("kept", 2, keep_ttl=True), carts.touch("touched"):
        tour.here.task(write)
    sleep(1.3)
    reads = [carts.fetch("fetched"), carts.setdefault("default", 2), carts.get_or_set("loaded", tour.query)]
    reads += [carts.get(key) for key in ("deadline", "expired", "kept", "touched", "long")]
    for read in *reads, node.get(f"{tour.key}:through the node"):
        tour.there.task(read)
    sleep(1.3)
    tour.expect(list(tour.here.task(carts.get_many(sliding + ending))), sliding)
    tour.expect(tour.here.task(carts.ttl("long")) > 50)


def a_loader_has_the_options_of_its_namespace(tour):
    load = tour.awaiting(tour.namespace(ttl=2, negative_ttl=0.5, stale_ttl=60, loader=tour.query)).get_or_set(1)
    for row, right in (None, None), ("old", "old"), ("new", "old"), ("new", "old"), (ConnectionError(), "old"):
        tour.database.row = row
        tour.expect(tour.random.choice([tour.here, tour.there]).post(load), right)
        sleep(0.8)
    tour.expect(tour.database.queries, 3)


def each_change_beats_a_running_get_or_set(tour):
    tour.database.takes = 0.3
    for store in _stores(tour):
        changes = [(store.delete(tour.key), None), (tour.node.invalidate_tags(tour.key), None)]
        for change, right in *changes, (store.set(tour.key, "new"), "new"):
            load = tour.meanwhile(tour.here.post, store.get_or_set(tour.key, tour.query, tags=[tour.key]))
            sleep(SPREAD_S)
            tour.random.choice([tour.here, tour.there]).post(change)
            load.result()
            tour.expect(tour.at_once(store.get(tour.key), 2), [right] * 2)


def a_large_value_replaces_the_former_one_on_all_hosts(tour):
    for size in 3_000, 5_000, 100_000, 10:  # around the limits of shared memory and of chunks
        value = tour.random.randbytes(size)
        tour.here.post(tour.node.set(tour.key, value))
        tour.expect(tour.there.get(tour.node.fetch(tour.key)) == value)


def an_eviction_deletes_nothing(tour):
    carts = tour.namespace(ttl="1h")
    tour.here.post(carts.set("ada", 1))
    for eviction in carts.evict("ada"), carts.clear(local=True):
        tour.there.post(eviction)
        tour.expect(tour.at_once(tour.awaiting(carts).fetch("ada"), 2), [1, 1])


def one_node_handles_an_event_with_the_scope_one(tour):
    heard = []
    for host in tour.set_up.hosts:
        tour.worker_on(host).task(node.on("set", lambda event: heard.append(event.value), prefix=tour.key, scope="one"))
    sleep(1)
    tour.here.post(node.set_many({f"{tour.key}:{number}": number for number in range(8)}))
    sleep(1)
    tour.expect(sorted(heard), list(range(8)))
