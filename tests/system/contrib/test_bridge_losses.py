"""The bridge's commands tell a key that was lost from one that was deleted."""

import shutil
from contextlib import contextmanager
from types import SimpleNamespace

import pytest

from crdtcache import Node
from crdtcache.contrib.bridge.__main__ import copy
from crdtcache.contrib.bridge.copying import CopyFailed
from tests.system.contrib.test_bridge import bridge, nodes, send_counts, sent, server, settings  # noqa: F401
from tests.system.contrib.test_bridge_checks import SESSION, flask_cache, verdict_on
from tests.waiting import eventually

# ruff: noqa: F811 - the fixtures are imported


@contextmanager
def worker_of_site(**settings):
    with (
        Node(listen="127.0.0.1:0", control=False, **settings) as site,
        Node(peers=[site.status()["address"]], follow=True, control=False) as worker,
    ):
        assert worker.wait_ready(60)
        yield worker


def run(cache, **options):
    return copy({"default": cache._both}, **options)


@pytest.mark.parametrize("clearer", [None, "bridge", "crdtcache alone"])
def test_an_ordinary_rollback_needs_no_flag_when_the_tombstones_are_gone(bridge, cluster, clearer):
    assert run(bridge()) == 0
    cache = bridge("crdtcache")
    if clearer == "bridge":
        cache.clear()
    cache.set_many({"stays": 1, "logged-out": 1}, None)
    send_counts(cache._both)
    if clearer == "crdtcache alone":
        cache.new.clear()
        cache.new.set("stays", 1, None)
    else:
        cache.new.delete("logged-out")

    def is_forgotten():
        cluster.clock.tick("1m")
        return not cache._both.ours.has_ended("1:logged-out")

    eventually(is_forgotten)
    assert run(cache, back=True) == 0
    assert cache.old.get_many(["stays", "logged-out"]) == {"stays": 1}


def test_a_rollback_after_a_restore_asks_about_the_later_keys(bridge, tmp_path, capsys):
    with worker_of_site(path=tmp_path / "live") as worker:
        assert run(bridge(node=worker)) == 0
    shutil.copytree(tmp_path / "live", tmp_path / "restored")
    with worker_of_site(path=tmp_path / "live") as worker:
        cache = bridge("crdtcache", worker)
        cache.set_many({"later": 1, "logged-out": 1})
        send_counts(cache._both)
    with worker_of_site(path=tmp_path / "live") as worker:
        assert bridge("crdtcache", worker)._both.evidence.history.loss_reason() == ""
    with worker_of_site(path=tmp_path / "restored") as worker:
        cache = bridge("crdtcache", worker)
        cache.new.delete("logged-out")
        for evicted, status, left in (None, 1, ["later"]), ("keep", 0, ["later"]), ("delete", 0, []):
            assert run(cache, back=True, evicted=evicted) == status
            assert list(cache.old.get_many(["later", "logged-out"])) == left
    assert "has 1 keys that crdtcache may have lost: it lacks writes" in capsys.readouterr().err


def test_a_rollback_keeps_the_keys_that_a_full_cache_has_forgotten(bridge, capsys):
    with worker_of_site(max_bytes="200KB") as worker:
        before = bridge(node=worker)
        before.old.set("idle", 1)
        assert run(before) == 0
        worker.set_many({("page", number): "x" * 100 for number in range(3_000)})
        eventually(lambda: before._both.ours.writer("1:idle") is None)
        worker.evict(":1:idle")
        assert run(bridge("crdtcache", worker), back=True) == 1
    assert before.old.get("idle") == 1
    assert "has forgotten keys" in capsys.readouterr().err


def test_a_copy_from_an_emptied_redis_asks_each_time(bridge, server):
    cache = bridge()
    cache.old.set("key", 1)
    assert run(cache) == 0
    server.client.flushall()
    outcomes = [(run(cache, evicted=evicted), cache.new.get("key")) for evicted in (None, None, "delete")]
    assert outcomes == [(1, 1), (1, 1), (0, None)]


@pytest.mark.usefixtures("bridge")
def test_a_copy_with_the_default_prefix_deletes_only_the_keys_of_the_site(server, cluster):
    cache = flask_cache(server, cluster[0])
    with cache._both.redis.client:
        cache.set("logged-out", 1)
        sent(cache)
        cache._both.old.delete("logged-out")
        cluster[1]["of another service"] = 1
        assert cluster.converged(60)
        assert run(cache) == 0
    assert list(cluster[1]) == ["of another service"]


def test_the_verdict_sees_keys_that_nobody_reads_but_not_skipped_ones(bridge, capsys):
    cache = bridge()
    caches = {"default": cache._both}
    cache.old.set_many({f"{SESSION}idle": 1, "menu": 1, "foreign": 1})
    assert run(cache, skipped=["*foreign"]) == 0
    cache.get_many(["menu"] * 100)
    assert verdict_on(caches, capsys).startswith("verdict: switch")
    cache.old.set(f"{SESSION}idle", 2)
    assert "1 of 1 sampled sessions of Redis differ" in verdict_on(caches, capsys)
    cache.new.delete(f"{SESSION}idle")
    assert "lacks 1 of 1 sampled sessions" in verdict_on(caches, capsys)


@pytest.mark.parametrize("read", ["redis", "crdtcache"])
def test_no_copy_begins_with_another_secret_key_than_the_sites(bridge, read):
    cache = bridge(read)
    cache.set("row", SimpleNamespace(id=1))
    send_counts(cache._both)
    settings.SECRET_KEY = "the fallback of a shell"
    with pytest.raises(CopyFailed, match="another SECRET_KEY"):
        run(cache, back=read != "redis")


@pytest.mark.parametrize("evicted", [None, "delete"])
def test_a_rollback_does_not_take_an_unreadable_value_for_a_deleted_one(bridge, capsys, evicted):
    with worker_of_site() as worker:
        cache = bridge("crdtcache", worker)
        for side in cache.old, cache.new:
            side.set_many({"row": SimpleNamespace(id=1), "logged-out": 1})
        cache.new.delete("logged-out")
        settings.SECRET_KEY = "the fallback of a shell"
        assert run(cache, back=True, evicted=evicted) == 1
    assert list(cache.old.get_many(["row", "logged-out"])) == ["row"]
    assert "cannot read 1 values" in capsys.readouterr().err


def test_a_copy_does_not_read_back_from_a_replica_of_its_own(bridge):
    with (
        Node(listen="127.0.0.1:0", control=False) as site,
        Node([site.status()["address"]], listen=None, one_copy_per_host="process") as command,
        pytest.raises(CopyFailed, match="with its TMPDIR"),
    ):
        run(bridge(node=command))
