"""The backend of dogpile.cache."""

import pytest
from dogpile.cache import make_region
from dogpile.cache.api import NO_VALUE

import crdtcache.contrib.dogpile  # noqa: F401
from crdtcache import CrdtCacheError, EncodeError, Node
from tests.unit.runtime.test_election import at_once


class Row:
    def __init__(self, name):
        self.name = name


def test_dogpile_makes_a_value_once_for_all_nodes(cluster):
    arguments = {"distributed_lock": True, "pickle_key": "tests only", "wait": 20}
    one, other = regions = [make_region().configure("crdtcache", 60, {"node": node, **arguments}) for node in cluster]
    runs = []
    rows = at_once(regions, lambda region: region.get_or_create("row", lambda: runs.append(1) or Row("Ada")))
    assert ([row.name for row in rows], runs) == (["Ada", "Ada"], [1])
    one.delete("row")
    assert other.get("row") is NO_VALUE
    one.set_multi({"a": None, "b": (1, 2)})
    assert one.get_multi(["a", "b", "c"]) == [None, (1, 2), NO_VALUE]


def test_dogpile_pickles_nothing_without_a_key(alone):
    region = make_region().configure("crdtcache", arguments={"node": alone})
    with pytest.raises(EncodeError, match="pickle_key"):
        region.set("row", Row("Ada"))
    own = make_region(serializer=str.encode, deserializer=bytes.decode).configure("crdtcache", None, {"node": alone})
    own.set("text", "Ada")
    assert own.get("text") == "Ada"


def regions_of(cluster, **arguments):
    return [make_region().configure("crdtcache", 60, {"node": node, "wait": 20, **arguments}) for node in cluster]


def test_a_set_that_replaces_a_value_waits_for_the_region(cluster):
    here, there = regions_of(cluster)
    here.set("generation", 0)
    for generation in (1, 2, 3):
        here.set("generation", generation)
        assert there.get("generation") == generation


def test_so_does_a_batch_that_replaces_one_value(cluster):
    here, there = regions_of(cluster)
    here.set("generation", 0)
    for generation in (1, 2, 3):
        here.set_multi({f"new:{generation}": generation, "generation": generation})
        assert there.get_multi(["generation", f"new:{generation}"]) == [generation] * 2


def test_a_value_that_is_too_large_costs_a_batch_no_other():
    region = make_region().configure("crdtcache", arguments={"node": Node(listen=None, max_value_bytes=1_000)})
    region.set("large", "old")
    region.set_multi({"a": 1, "large": "x" * 2_000, "b": 2})
    assert region.get_multi(["a", "large", "b"]) == [1, NO_VALUE, 2]


@pytest.mark.parametrize("distributed_lock", [False, True])
def test_changes_beat_the_load_of_a_batch(cluster, distributed_lock):
    here, there = regions_of(cluster, distributed_lock=distributed_lock)

    def load(*keys):
        there.delete("a")
        there.set("b", "new")
        at_once([here], lambda region: region.set("c", "new"))
        return ["old"] * len(keys)

    here.get_or_create_multi("abcd", load)
    assert cluster.converged(60)
    assert here.get_multi("abcd") == there.get_multi("abcd") == [NO_VALUE, "new", "new", "old"]


@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_delete_beats_a_refresh_in_another_thread(alone, is_deleted):
    jobs = []
    region = make_region(async_creation_runner=lambda *job: jobs.append(job))
    region.configure("crdtcache", 60, {"node": alone})
    region.set("row", "expired")
    assert region.get_or_create("row", lambda: "loaded", expiration_time=0) == "expired"
    if is_deleted:
        region.delete("row")

    def run(job):
        _, key, creator, mutex = job
        region.set(key, creator())
        mutex.release()

    at_once(jobs, run)
    assert region.get("row") == (NO_VALUE if is_deleted else "loaded")
    region.set("row", "later")
    assert region.get("row") == "later"


def from_file(**arguments):
    config = {f"c.arguments.{name}": text for name, text in {"url": "crdtcache:///ini", **arguments}.items()}
    return make_region().configure_from_config({"c.backend": "crdtcache", **config}, "c.").backend


def test_text_is_read_as_variables_are():
    backend = from_file(distributed_lock="no", wait="off", path="false", maxsize="none", region="1", compress="0")
    settings = backend._first_use.internals.settings
    assert (backend.has_lock_timeout(), backend._wait_s) == (False, None)
    assert (settings.path, settings.maxsize, settings.region, settings.compress) == (None, None, "1", False)


@pytest.mark.parametrize("name", ["distributed_lock", "wait", "wait_for", "partition_ttl", "maxsize", "no_such_name"])
def test_text_without_a_meaning_is_refused(name):
    with pytest.raises(CrdtCacheError, match=name):
        from_file(**{name: "perhaps"})
