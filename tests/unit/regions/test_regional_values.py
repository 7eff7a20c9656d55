"""H1: each region keeps its own values, invalidations reach all, and no byte of a value leaves its region."""

import os

import pytest

from crdtcache import MISSING, ConfigError, EncodeError, Node
from crdtcache.core.entry import VALUE
from crdtcache.core.value_bytes import announced
from crdtcache.node import assembly_of
from tests.node_clock import FakeClock


def profile_of(node, runs, **options):
    @node.cached(key="user:{number}", tags=["users"], regional=True, **options)
    def profile(number):
        runs.append(node.region)
        return f"private to {node.region}"

    return profile


def test_each_region_loads_once_and_a_load_invalidates_nothing(world):
    cluster, runs = world(6), []
    profiles = [profile_of(node, runs) for node in cluster]
    for _ in range(2):
        for node, profile in zip(cluster, profiles, strict=True):
            assert profile(1) == f"private to {node.region}"
            cluster.advance("10ms")  # the first loads of the regions cross on their way
        cluster.advance("5s")
    assert runs == ["eu", "us", "ap"]
    assert cluster.converged()


def test_a_load_that_stores_nothing_invalidates_nothing(world):
    cluster = world()
    eu, us, _ = cluster
    here, there = profile_of(eu, [], cache_if=lambda _: False), profile_of(us, [])
    for profile in here, there:
        profile.put("saved", 1)
        cluster.advance("1s")
    assert here(1) == "private to eu"
    cluster.advance("1s")
    assert there.peek(1) == "saved"


INVALIDATIONS = {
    "invalidate": lambda node, profile: profile.invalidate(1),
    "keep_stale": lambda node, profile: profile.invalidate(1, keep_stale=True),
    "put": lambda node, profile: profile.put("new", 1),
    "cache_clear": lambda node, profile: profile.cache_clear(),
    "tag": lambda node, profile: node.invalidate_tags("users"),
    "delete of its key": lambda node, profile: node.delete(profile.key(1)),
    "delete of the plain key": lambda node, profile: node.delete("user:1"),
    "set of the plain key": lambda node, profile: node.set("user:1", "public"),
    "set in the namespace": lambda node, profile: node.namespace("user", regional=True).set("1", "new"),
    "clear of the namespace": lambda node, profile: node.namespace("user").clear(),
    "clear": lambda node, profile: node.clear(),
    "invalidates": lambda node, profile: node.invalidates(profile)(lambda number: None)(1),
    "writes": lambda node, profile: node.writes("user:{number}")(lambda number: "new")(1),
}


def test_every_invalidation_arrives_one_network_delay_later(world):
    cluster = world()
    eu, _, ap = cluster
    here, there = profile_of(eu, []), profile_of(ap, [])
    for name, invalidate in INVALIDATIONS.items():
        there(1)  # eu has not loaded it
        cluster.advance("1s")
        with cluster.clock.exact():
            invalidate(eu, here)
            cluster.advance("79ms")
            assert there.peek(1) == "private to ap", name
        cluster.advance("2ms")
        assert there.peek(1) is MISSING, name
        assert ap.get("user:1") == ("public" if name == "set of the plain key" else None), name


def test_an_invalidation_during_the_load_wins(world):
    cluster = world()
    eu, _, ap = cluster

    @ap.cached(key="user:1", regional=True)
    def profile():
        eu.delete("user:1")  # it arrives after the result is stored
        return "old"

    profile()
    cluster.advance("81ms")
    assert profile.peek() is MISSING


def test_of_two_concurrent_sets_only_the_later_one_stays(world):
    cluster = world()
    eu, _, ap = (node.namespace("user", regional=True) for node in cluster)
    eu[1] = "first"
    cluster.advance("10ms")
    ap[1] = "second"
    cluster.advance("1s")
    assert (eu.get(1), ap.get(1)) == (None, "second")


def test_no_byte_of_a_value_crosses_through_partitions_restarts_rounds_and_takeovers(tap, world):
    cluster = world(6, compress=False, max_bytes="300kB", maxsize=40)
    eu, us, ap, neighbour, *_ = cluster
    hashes = []

    def write(node, first):
        users = node.namespace("user", regional=True)
        for number, size in enumerate((0, 100, 5_000, 40_000), first):
            users[number] = b"PRIVATE" * (1 + size // 7)
            hashes.append(announced(assembly_of(node).state.table.entries[users.key(number)][VALUE])[1])
        assert users.get_or_set(f"loaded{first}", "PRIVATE") == "PRIVATE"
        users.touch(first + 2, "1h")

    write(eu, 0)
    cluster.advance("1s")
    key = eu.namespace("user", regional=True).key(3)
    assert neighbour[key].startswith(b"PRIVATE")
    assert (us.fetch(key), ap.get(key)) == (None, None)

    cluster.cut("eu", "ap")  # a detour
    write(eu, 10)
    cluster.advance("2s")
    cluster.cut("eu")  # a partition
    write(neighbour, 20)
    write(us, 20)
    cluster.advance("10s")
    cluster.heal()
    assert cluster.converged()
    us.close()  # a restart and a fill
    write(eu, 30)
    us.start()
    assert cluster.converged()
    us.repair()
    for start in range(0, 1_500, 100):  # the index fills up
        eu.set_many({f"filler:{number}": number for number in range(start, start + 100)})
        cluster.advance("200ms")
    assert sum(node.stats()["rounds"] for node in cluster)
    write(neighbour, 40)
    eu.close()  # a takeover, and then the last node of the region hands over to another region
    neighbour.close()
    assert cluster.converged()

    assert tap["within"].count(b"PRIVATE") > 10_000
    assert b"user" in tap["between"]
    assert b"PRIVATE" not in tap["between"]
    assert not any(each.to_bytes(8) in tap["between"] for each in hashes)


@pytest.mark.parametrize(("call", "count", "gap_s"), [("load", 40, 0), ("load", 12, 0.5), ("put", 40, 0.01)])
def test_the_bytes_that_a_value_of_20_kb_costs_another_region(tap, world, call, count, gap_s):
    cluster, value = world(secret="regions-3fJq8ZkX1vLr7TbN5mHc2WdY9sGa"), os.urandom(20_000)
    page = cluster[0].cached(key="page:{n}", ttl="1h", regional=True)(lambda n: cluster.advance("5ms") or value)
    page(-1)
    cluster.advance("1s")
    tap["between"].clear()
    began = cluster.clock.current_time()
    for number in range(count):
        page(number) if call == "load" else page.put(value, number)
        cluster.advance(gap_s)
    cluster.advance("1s")
    busy, busy_s = len(tap["between"]), cluster.clock.current_time() - began
    cluster.advance(busy_s)
    each = (busy - (len(tap["between"]) - busy)) / count / 2
    print(f"{call}, {gap_s} s apart: {each:.0f} bytes")
    assert each <= 400  # a `put` has two frames, because its removal of other versions leaves at once


def test_an_evicted_value_is_fetched_within_its_region(world):
    cluster, runs = world(4), []
    profile = profile_of(cluster[0], runs)
    profile(1)
    cluster.advance("1s")
    assert cluster[0].evict(profile.key(1))
    assert (profile(1), runs) == ("private to eu", ["eu"])


@pytest.fixture
def cache():
    return Node(listen=None, region="eu")


def test_a_regional_namespace_is_a_whole_mapping(cache):
    users, long = cache.namespace("user", regional=True, ttl=60), "x" * 2_000
    users.set_many({"a": 1, 2: "two"})
    assert (users.setdefault("a", 5), users.setdefault("b", 5), users.add("b", 6)) == (1, 5, False)
    assert dict(users) == users.get_many(["a", 2, "b", "c"]) == {"a": 1, 2: "two", "b": 5}
    assert (users.pop("a"), users.delete(2), users.delete(2), len(users)) == (1, True, False, 1)
    users[long] = "long"
    assert (users[long], cache.get("user:b"), "user:b" in cache) == ("long", None, False)
    cache.delete(f"user:{long}")
    assert long not in users
    users.clear()
    assert not users
    with pytest.raises(TypeError, match="cannot be regional"):
        users.incr("visits")


def test_a_run_of_sets_writes_each_guard(cache):
    users = cache.namespace("user", regional=True)
    for number in range(200):  # enough for the native writes to begin
        cache[f"other:{number}"] = users[number] = number
        cache[users.key(f"{number}")] = number
    cache.namespace("user").clear()
    assert not any(number in users or f"{number}" in users for number in range(200))


def test_functions_without_a_template_and_batches_are_regional_too(cache):
    runs = []

    @cache.cached(regional=True)
    def square(number):
        runs.append(number)
        return number * number

    many = cache.cached_many(key="row:{}", regional=True)(lambda ids: runs.extend(ids) or {int(i): "row" for i in ids})
    assert [square(3), square(3), square.cache_info().currsize] == [9, 9, 1]
    assert many([1, "2"]) == many([1, "2"]) == {1: "row", "2": "row"}
    assert (runs, cache.get("row:1")) == ([3, 1, "2"], None)
    square.cache_clear()
    many.invalidate([1])
    assert square.peek(3) is many.peek(1) is MISSING


def test_a_result_that_uses_a_regional_one_is_stored_only_if_it_is_regional(cache):
    profile = profile_of(cache, [])

    @cache.cached(key="public")
    def public():
        return profile(1).upper()

    private = cache.cached(key="private", regional=True)(lambda: profile(1).upper())
    assert public() == private() == private.peek() == "PRIVATE TO EU"
    assert "public" not in cache
    assert any("needs regional=True" in line for line in cache.status()["conditions"])
    profile.invalidate(1)
    assert private.peek() is MISSING


def test_keep_stale_serves_the_regional_value_if_the_source_fails(cache):
    answers = ["old"]
    profile = cache.cached(key="user:1", regional=True, stale_on=IndexError)(lambda: answers.pop(0))
    profile()
    profile.invalidate(keep_stale=True)
    assert (profile.peek(), profile()) == (MISSING, "old")


def test_keep_stale_outlasts_the_eviction_of_the_guard(tmp_path):
    with Node(listen=None, control=False, path=tmp_path) as node:
        answers = ["old"]
        profile = node.cached(key="user:1", regional=True, stale_on=IndexError)(lambda: answers.pop(0))
        profile()
        profile.invalidate(keep_stale=True)
        assert node.evict("user:1")
        assert profile() == "old"


def test_setdefault_keeps_a_stale_value_that_was_evicted(tmp_path):
    clock = FakeClock()
    with Node(listen=None, control=False, path=tmp_path, clock=clock) as node:
        carts = node.namespace("cart", regional=True, ttl=60, stale_ttl=600)
        carts["42"] = ["book"]
        clock.tick(90)
        assert node.evict(carts.key("42"))
        assert carts.setdefault("42", []) == carts["42"] == ["book"]


def test_setdefault_extends_a_sliding_value():
    clock = FakeClock()
    carts = Node(listen=None, clock=clock).namespace("cart", regional=True, ttl=60, sliding=True)
    carts["42"] = ["book"]
    clock.tick(50)
    assert carts.setdefault("42", []) == ["book"]
    assert carts.ttl("42") >= 60


def test_an_ordinary_value_under_the_plain_key_keeps_its_expiry(cache):
    cache.set("user:1", "from before", ttl=60)
    assert profile_of(cache, [], ttl="1d")(1) == "private to eu"
    assert cache.ttl("user:1") <= 60


def test_a_region_is_not_the_value_of_the_flag(cache):
    with pytest.raises(ConfigError, match=r"True or False; the region is that of Node\(region="):
        cache.namespace("user", regional="eu")


ORDINARY_WRITES = {
    "text": lambda cache: cache.set("cart:ada", "book"),
    "list": lambda cache: cache.__setitem__("cart:ada", ["book"]),
    "many": lambda cache: cache.update({("cart", 42): "book"}),
    "add": lambda cache: cache.add("cart:ada", "book"),
    "namespace": lambda cache: cache.namespace("cart").set("ada", "book"),
}


@pytest.mark.parametrize("write", ORDINARY_WRITES)
def test_an_ordinary_write_below_a_regional_namespace_is_refused(cache, write):
    cache.namespace("cart", regional=True).set("bob", "pen")
    for number in range(200):  # enough for the native writes to begin
        cache[f"carts:{number}"] = "on"
    with pytest.raises(EncodeError, match="regional namespace 'cart'") as refusal:
        ORDINARY_WRITES[write](cache)
    assert "ada" not in str(refusal.value)
    assert "cart:ada" not in cache


def test_a_pin_is_refused_because_no_other_region_could_invalidate_it(cache):
    carts = cache.namespace("cart", ttl="1h", regional=True)
    with pytest.raises(ValueError, match="regional value cannot be pinned"):
        carts.set("42", "book", pin=True)
    assert not cache


def test_inspect_of_the_plain_key_explains_the_value_of_this_region(cache):
    cache.namespace("cart", regional=True).set("42", "book")
    assert "in each region" in cache.inspect("cart:42")
    assert " is here: written" in cache.inspect("cart:42")


def test_the_former_value_is_visible_in_its_region_until_a_large_one_has_arrived(world):
    cluster = world(6)
    near = [node for node in cluster if node.region == "eu"]
    mine, theirs = (node.namespace("cart", regional=True) for node in near)
    cluster.latency("20ms", *(node.name for node in near))
    mine["7"] = [0]
    cluster.advance("1s")
    seen = []
    for step in range(30):
        if step in (1, 2, 12):
            mine["7"] = [step, os.urandom(40_000)]
        cluster.advance("10ms")
        seen.append(theirs["7"][0])
    assert (seen[0], seen[-1]) == (0, 12)
    assert seen == sorted(seen)


def test_a_save_does_not_bring_an_invalidated_value_back(world):
    cluster = world(6)
    near = [node for node in cluster if node.region == "eu"]
    mine, theirs = (node.namespace("cart", regional=True) for node in near)
    far = next(node for node in cluster if node.region == "us").namespace("cart", regional=True)
    cluster.latency("20ms", *(node.name for node in near))
    for carts in mine, mine, far:
        carts["7"] = "old"
        cluster.advance("1s")
    mine["7"] = os.urandom(40_000)
    for _ in range(40):
        cluster.advance("10ms")
        assert theirs.get("7") != "old"
    assert far.get("7") is None


def test_a_save_invalidates_the_results_that_were_built_from_the_former_value():
    node = Node(region="eu")
    profile = node.cached(key="user:{number}", regional=True)(lambda number: "loaded")
    page = node.cached(key="page", regional=True)(lambda: [profile(1)])
    for value in "abc":
        profile.put(value, 1)
        assert page() == [value]


def test_a_result_that_is_made_of_a_regional_namespace_is_stored_only_if_it_is_regional():
    cache = Node(listen=None, region="eu")
    carts = cache.namespace("cart", regional=True)
    carts["ada"] = ["tea"]
    for name, regional in ("page", False), ("local", True):
        page = cache.cached(key=name, regional=regional)(lambda: carts.get("ada"))
        assert page() == ["tea"]
        assert page.peek() == (["tea"] if regional else MISSING)
