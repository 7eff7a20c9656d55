"""Runs decide what `writes` and `put` store, and a function checks by a run whether it may take saved values."""

from types import SimpleNamespace

import pytest

from crdtcache import Node
from tests.memory import MemoryCluster

SAVERS = {
    "writes": lambda cache, reader: cache.writes(lambda _value, name: reader.key(name))(lambda value, _name: value),
    "put": lambda _cache, reader: reader.put,
}


def badge_of(cache, levels, key="badge:{name}"):
    """A function that inherits a tag in a way that its code does not show."""
    service = SimpleNamespace(ask=cache.cached(key="level", tags=["levels"])(lambda: levels[-1]))
    return cache.cached(key=key)(lambda name: service.ask())


@pytest.mark.parametrize("saver", SAVERS)
def test_the_name_of_an_unrelated_function_changes_nothing(saver):
    cache = Node()
    stock = {"nails": 1}

    @cache.cached(tags=["shelves"])
    def get(shelf):
        return shelf

    count = cache.cached(key="count:{name}")(lambda name: stock.get(name, 0))
    count("nails")
    SAVERS[saver](cache, count)(5, "nails")
    cache.invalidate_tags("shelves")
    assert count("nails") == 5


@pytest.mark.parametrize("key", ["badge:{name}", None])
@pytest.mark.parametrize("is_read_between", [False, True])
@pytest.mark.parametrize("saver", SAVERS)
def test_a_value_that_was_saved_before_any_run_does_not_outlive_an_inherited_tag(saver, is_read_between, key):
    cache = Node()
    levels = ["gold"]
    badge = badge_of(cache, levels, key)
    SAVERS[saver](cache, badge)("gold", "ada")
    if is_read_between:
        assert badge("ada") == "gold"
    levels.append("tin")
    cache.invalidate_tags("levels")
    assert badge("ada") == "tin"


@pytest.mark.parametrize("saver", SAVERS)
def test_nor_does_it_in_another_process(saver):
    with MemoryCluster(2) as cluster:
        SAVERS[saver](cluster[0], badge_of(cluster[0], ["gold"]))("gold", "ada")
        cluster[0].invalidate_tags("levels")
        cluster.advance("1s")
        assert badge_of(cluster[1], ["tin"])("ada") == "tin"


def test_trust_in_saved_values_ends_with_the_first_invalidation_of_a_tag():
    cache = Node()
    badge = cache.cached(key="badge:{name}")(lambda name: cache.get_or_set("level", "tin", tags=["levels"]))
    SAVERS["writes"](cache, badge)("gold", "ada")
    assert (badge("ada"), badge("ada")) == ("gold", "gold")
    cache.invalidate_tags("levels")
    assert badge("ada") == "tin"


def test_put_primes_a_function_that_has_not_run_in_a_program_with_tags():
    cache = Node()
    cache.invalidate_tags("other")
    count = cache.cached(key="count:{name}", ttl=60)(lambda name: 0)
    assert count.put(5, "nails") == cache.version("count:nails")
    assert count("nails") == 5


def test_a_result_of_another_process_counts_as_a_run():
    with MemoryCluster(2) as cluster:
        here, there = (node.cached(key="count:{name}")(lambda name: 0) for node in cluster)
        cluster[0].invalidate_tags("other")
        there("screws")
        SAVERS["writes"](cluster[1], there)(5, "nails")
        cluster.advance("1s")
        assert (here("screws"), here("nails"), here.cache_info().misses) == (0, 5, 0)


def adding_badge_of(cache, levels):
    return cache.cached(key="badge:{name}")(lambda name: cache.add_tags("levels") or levels[-1])


def inheriting_badge_of(cache, levels):
    return cache.cached(key="badge:{name}")(lambda name: cache.get_or_set("level", levels[-1], tags=["levels"]))


def framed_badge_of(cache, levels):
    badge = adding_badge_of(cache, levels)
    return cache.cached(key="framed:{name}")(lambda name: badge(name).lower())


@pytest.mark.parametrize("reader", [badge_of, adding_badge_of, framed_badge_of, inheriting_badge_of])
@pytest.mark.parametrize("saver", SAVERS)
def test_the_saving_process_obeys_the_invalidation_of_another(saver, reader):
    with MemoryCluster(2) as cluster:
        levels = ["gold"]
        badge = reader(cluster[0], levels)
        SAVERS[saver](cluster[0], badge)("gold", "ada")
        levels.append("tin")
        cluster[1].invalidate_tags("levels")
        cluster.advance("1s")
        assert badge("ada") == "tin"


@pytest.mark.parametrize("delete", [Node.delete, lambda cache, key: cache.pop(key, None)])
def test_the_delete_of_a_tags_entry_is_an_invalidation(delete):
    cache = Node()
    badge = adding_badge_of(cache, ["tin"])
    badge.put("gold", "ada")
    delete(cache, "__tag__:levels")
    assert badge("ada") == "tin"


def test_a_later_put_does_not_bring_an_invalidated_one_back():
    cache = Node()
    badge = cache.cached(key="badge:{name}")(lambda name: cache.get_or_set("level", "tin", tags=["levels"]))
    badge.put("gold", "ada")
    cache.invalidate_tags("levels")
    badge.put("tin", "bob")
    assert badge("ada") == "tin"


@pytest.mark.parametrize("saver", SAVERS)
def test_a_function_without_tags_does_not_run_after_a_save_beside_functions_with_tags(saver):
    with MemoryCluster(2) as cluster:
        badges = [adding_badge_of(node, ["gold"]) for node in cluster]
        assert [badge("ada") for badge in badges] == ["gold", "gold"]
        cluster[1].invalidate_tags("levels")
        cluster.advance("1s")
        cluster[0].clear()
        here, there = (node.cached(key="count:{name}")(lambda name: 0) for node in cluster)
        SAVERS[saver](cluster[0], here)(5, "nails")
        cluster.advance("1s")
        assert (here("nails"), there("nails")) == (5, 5)


@pytest.mark.parametrize("saver", SAVERS)
def test_a_result_that_uses_a_function_with_a_saved_value_inherits_its_tags(saver):
    cache = Node()
    levels = ["gold"]
    badge = adding_badge_of(cache, levels)
    page = cache.cached(key="page")(lambda: badge("ada").upper())
    SAVERS[saver](cache, badge)("gold", "ada")
    assert page() == "GOLD"
    levels.append("tin")
    cache.invalidate_tags("levels")
    assert page() == "TIN"


def test_keys_that_a_full_cache_forgets_are_no_invalidation():
    with MemoryCluster(1) as cluster:
        count = cluster[0].cached(key="count:{name}")(lambda name: 0)
        version = count.put(5, "nails")
        cluster[0]._state.replica.map.loads.forgot_many(version.stamp)
        assert count("nails") == 5
