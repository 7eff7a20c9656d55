"""Many writes of one turn have the effect of single ones, whatever they replace."""

from __future__ import annotations

import pytest

from crdtcache.core.batched_writes import Batches
from crdtcache.core.entry import LIVE, VALUE
from crdtcache.testing import LocalCluster
from tests.system.server.support import Peer, door, hear, port_of
from tests.tables import needs_native
from tests.waiting import eventually


def mset(client, values):
    return client.ask("MSET", *(part for pair in values.items() for part in pair))


def check(cache):
    with cache._assembly.state.lock:
        cache._assembly.roles.replica.check()


@needs_native
def test_mset_replaces_entries_of_every_kind_in_batches(monkeypatch):
    sizes, write = [], Batches._write
    monkeypatch.setattr(Batches, "_write", lambda *given: sizes.append(len(given[2])) or write(*given))
    with door() as (cache, port), Peer(port) as client:
        cache.update({"own": "v", "deleted": "v"})
        cache.set("expiring", "v", ttl=3_600)
        cache.delete("deleted")
        hear(cache, "foreign", LIVE, "v")
        foreign = cache._assembly.roles.replica.table.entries["foreign"][:2]
        values = {key: f"new {key}" for key in ["own", "deleted", "expiring", "foreign", *map(str, range(300))]}
        assert mset(client, values) == b"OK"
        assert (dict(cache.items()), sizes) == (values, [256, 48])
        assert client.ask("TTL", "expiring") == -1
        assert cache._assembly.roles.replica.map.context.covers(*foreign)
        check(cache)


def test_the_last_writes_stay_in_a_full_cache():
    with door(maxsize=100) as (cache, port), Peer(port) as client:
        mset(client, {f"key {number}": "v" for number in range(1_000)})
        assert set(cache) == {f"key {number}" for number in range(900, 1_000)}
        check(cache)


def test_the_writes_reach_a_peer_and_replace_a_counter():
    with LocalCluster(2, resp="127.0.0.1:0") as (first, second), Peer(port_of(first)) as client:
        first.incr("key 3")
        for text in ("once", "twice"):
            values = {f"key {number}": text for number in range(20)}
            mset(client, values)
            eventually(lambda values=values: dict(second.items()) == values)
        check(first)


@needs_native
def test_writes_before_an_exception_are_accounted_for(monkeypatch):
    with door() as (cache, _), cache._assembly.state.lock:
        replica, replace = cache._assembly.roles.replica, cache._assembly.roles.replica.table.replace

        def fail_at_the_fourth(key, *rest):
            if key == 3:
                raise MemoryError
            replace(key, *rest)

        with monkeypatch.context() as patch:
            patch.setattr(replica.table, "replace", fail_at_the_fourth)
            with pytest.raises(MemoryError):
                replica.batches.write_all(dict.fromkeys(range(20), ("v", 0)), cache._assembly.state.clock.reading())
        assert {key: entry[VALUE] for key, entry in replica.table.entries.items()} == dict.fromkeys(range(3), "v")
        assert list(replica.map.log.records(replica.origin)[1]) == [0, 1, 2]
        replica.check()
