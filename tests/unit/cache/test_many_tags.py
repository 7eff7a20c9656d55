"""A value with more tags than the limit is refused before it evicts anything."""

import pytest

from crdtcache import Node, ValueTooLarge

MOST = 499


def rows(count):
    return [f"row:{number}" for number in range(count)]


@pytest.fixture
def cache():
    node = Node(maxsize=1_000)
    node.set_many({f"page:{number}": 1 for number in range(400)})
    yield node
    assert all(f"page:{number}" in node for number in range(400))


def test_a_set_past_the_limit_changes_nothing(cache):
    cache.set("export", "old", tags=rows(MOST))
    with pytest.raises(ValueTooLarge, match="500 tags is above the limit of 499"):
        cache.set("export", "new", tags=rows(MOST + 1))
    assert cache["export"] == "old"


def test_so_does_a_set_after_a_miss(cache):
    assert cache.get("export") is None
    with pytest.raises(ValueTooLarge):
        cache.set("export", "new", tags=rows(5_000))


@pytest.mark.parametrize("way", ["declared", "added at once", "added one by one"])
@pytest.mark.parametrize(("count", "runs"), [(MOST, 1), (5_000, 2)])
def test_a_function_past_the_limit_returns_its_result_without_storing_it(cache, caplog, way, count, runs):
    calls = []

    @cache.cached(key="export", tags=lambda: rows(count) if way == "declared" else [])
    def export():
        calls.append(1)
        if way == "added at once":
            cache.add_tags(*rows(count))
        for row in rows(count) if way == "added one by one" else ():
            cache.add_tags(row)
        return "a,b"

    assert [export(), export()] == ["a,b", "a,b"]
    assert len(calls) == runs
    assert caplog.text.count("more than 499 tags") == runs - 1


def test_the_limit_of_a_batch_is_one_for_each_result():
    cache, calls = Node(maxsize=2_000), []

    @cache.cached_many(key="item:{}")
    def load(ids):
        calls.append(1)
        cache.add_tags(*rows(1_200))
        return dict.fromkeys(ids, 1)

    assert load(list(range(50))) == load(list(range(50)))
    assert len(calls) == 1


def test_put_past_the_limit_is_refused_before_it_creates_a_tag(cache):
    export = cache.cached(key="export", tags=lambda: rows(5_000))(lambda: "a,b")
    with pytest.raises(ValueTooLarge):
        export.put("new")
    assert len(cache) == 400


def test_a_writer_past_the_limit_deletes_the_former_value(cache):
    cache["export"] = "old"
    save = cache.writes("export", tags=lambda: rows(5_000))(lambda: "new")
    assert save() == "new"
    assert "export" not in cache
    assert len(cache) == 400
