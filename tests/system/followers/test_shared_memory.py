"""Workers read the values of their host from shared memory, and never one that a waited-for write has replaced.

`ROUNDS=1000 python -m pytest tests/system/followers/test_shared_memory.py` is the long run.
"""

import os
import signal
import time
from contextlib import ExitStack

import pytest

from crdtcache import Node
from crdtcache.native import extension
from crdtcache.timeouts import TIMEOUTS
from tests.system.followers import support
from tests.system.followers.stress import FAULTS, stress
from tests.system.followers.support import Worker, eventually

pytestmark = [
    pytest.mark.skipif(not hasattr(extension, "SharedMemoryWriter"), reason="needs Linux and the extension"),
    pytest.mark.slow,
]

ASKED = "cache._assembly.roles.connection.asked"
ROUNDS = int(os.environ.get("ROUNDS", "40"))


def test_what_one_worker_has_asked_for_is_local_in_all(host):
    with Worker(host) as replica, Worker(host, replica.address) as first, Worker(host, replica.address) as second:
        replica("cache.set_many({(n, f'k{n}')[n % 2]: {'n': n, 'text': 'x' * 1_000} for n in range(5_000)}) and None")
        replica("cache.set('tagged', 'é', ttl=600, tags=['a', 'b']) and None")
        read = "[sum(cache[(n, f'k{n}')[n % 2]]['n'] for n in range(5_000)), cache['tagged'], cache.ttl('tagged') > 9]"
        assert first(read) == [sum(range(5_000)), "é", True]
        assert first("cache.status()['bytes']") <= 2_000_000
        before = second(f"cache.wait_ready() and {ASKED}")
        assert second(read) == [sum(range(5_000)), "é", True]
        assert second("len(cache.get_many(range(0, 5_000, 2)))") == 2_500
        assert second(ASKED) - before < 50  # keys whose hashes collide
        first("cache.invalidate_tags('b') or cache.wait_replicated(to='region', timeout=30).ok")
        assert second("cache.get('tagged')") is None
        assert second("[cache.incr('n'), cache.set('k1', 5) and cache.evict('k1') and cache['k1']]") == [1, 5]
        assert second("[cache.clear(), cache.get(0)]") == [None, None]


MENU = """
rows = dict.fromkeys(range(20), 1)
row = cache.cached(key="row:{n}", ttl=600)(lambda n: rows[n])
menu = cache.cached(key="menu", ttl=600)(lambda: sum(map(row, rows)) + cache.get("extra", 0))
home = cache.cached(key="home", ttl=600)(lambda: menu())
"""


@pytest.mark.parametrize("writer", ["replica", "worker"])
def test_a_worker_that_remembers_a_valid_list_of_parts_sees_each_change(host, writer):
    with Worker(host) as replica, Worker(host, replica.address) as worker:
        for each in replica, worker:
            assert each(f"exec({MENU!r}, globals()) or cache.wait_ready(60)")
        wait = "cache.wait_replicated(to='region', timeout=30).ok"
        for change in "cache.delete('row:3')", "cache.set('extra', 0)", "row.cache_clear()", "cache.delete('menu')":
            assert replica(f"[home(), {wait}]") == [20, True]
            assert worker("[home() for _ in range(5)]") == [20] * 5
            assert {"replica": replica, "worker": worker}[writer](f"[{change}, {wait}][1]")
            assert worker("'home' in cache") is False
            assert worker(wait)


MANY = """
runs = []
@cache.cached_many(key="row:{}", tags=["of:{}"], ttl=600)
def many(ids):
    runs.append(ids)
    return {each: [each, len(runs)] for each in ids}
"""


@pytest.mark.parametrize("is_pure", [False, True])
def test_a_batch_of_hits_in_a_worker_sees_each_change(host, monkeypatch, is_pure):
    with Worker(host) as replica:
        if is_pure:
            program = f"import os; os.environ['CRDTCACHE_PURE_PYTHON'] = '1'\n{support.PROGRAM}"
            monkeypatch.setattr(support, "PROGRAM", program)
        replica(f"exec({MANY!r}, globals())")
        ids = ["eu:1", "eu:2", "eu:3", "4"]
        read = f"many({ids})"
        expected = {each: [each, 1] for each in ids}
        assert replica(read) == expected
        with Worker(host, replica.address) as worker:
            assert worker(f"exec({MANY!r}, globals()) or cache.wait_ready(60)")
            eventually(lambda: worker(f"[many.peek(each) == [each, 1] for each in {ids}]") == [True] * 4)
            assert worker(f"[{read}, {read}, runs]") == [expected, expected, []]
            changes = {
                "cache.invalidate_tags('of:eu:1')": {"eu:1": ["eu:1", 1]},
                "many.invalidate('eu:2')": {"eu:2": ["eu:2", 2]},
                "many.put('new', 'eu:3')": {"eu:3": "new"},
                "many.cache_clear()": {each: [each, 3] for each in ids},
            }
            for change, changed in changes.items():
                assert worker(f"[{change}, cache.wait_replicated(to='region', timeout=30).ok][1]")
                expected |= changed
                assert worker(f"[{read}, {read}]") == [expected, expected]
            assert worker("runs") == [["eu:1"], ["eu:2"], ids]


def test_the_replica_keeps_what_workers_read_in_shared_memory(host):
    with Worker(host, maxsize=100) as replica, Worker(host, replica.address, maxsize=100) as worker:
        replica("cache.set('hot', 1) and None")
        assert worker("cache['hot']") == 1
        worker("cache.evict('hot')")  # it has a copy of its own if it had to ask
        replica("cache.set_many(dict.fromkeys(range(50), 0)) and None")
        eventually(lambda: worker("cache['hot']") and replica("cache._state.table.oldest() != 'hot'"))


def test_a_worker_without_the_extension_asks_for_each_value_and_keeps_what_it_is_told_to(host, monkeypatch):
    with Worker(host) as replica, Worker(host, replica.address, follower_max_bytes="100KB") as small:
        replica("cache.set_many(dict.fromkeys(range(500), 'x' * 1_000)) and None")
        assert small("[len(cache.get_many(range(500))), cache.status()['bytes'] <= 100_000]") == [500, True]
        program = f"import os; os.environ['CRDTCACHE_PURE_PYTHON'] = '1'\n{support.PROGRAM}"
        monkeypatch.setattr(support, "PROGRAM", program)
        with Worker(host, replica.address) as plain:
            assert plain(f"[len(cache.get_many(range(500))), {ASKED} >= 500]") == [500, True]


@pytest.mark.long
def test_no_worker_shows_the_old_value_after_a_wait_although_replicas_are_killed(host):
    (elsewhere := host / "elsewhere").mkdir()
    with ExitStack() as stack:
        far = stack.enter_context(Worker(elsewhere))
        workers = [stack.enter_context(Worker(host, far.address)) for _ in range(4)]
        assert all(worker("cache.wait_ready(60)") for worker in workers)
        shared = 0
        for number in range(1, ROUNDS + 1):
            if number % max(15, ROUNDS // 20) == 0:
                [victim] = eventually(lambda: [worker for worker in workers if worker.role == "full"])
                victim.process.kill()
                workers.remove(victim)
                workers.append(stack.enter_context(Worker(host, far.address)))
            writer = [far, *workers[:3]][number % 4]
            writer(f"cache.set('k', {number}) and None")
            eventually(lambda writer=writer: writer("cache.wait_replicated(to='region', timeout=10).ok"))
            for worker in workers * 2:  # the first read asks; after the eviction, only shared memory has the value
                before = worker(f"getattr({ASKED.rpartition('.')[0]}, 'asked', None)")
                found = worker("cache.get('k')")
                assert found in (number, None)
                if before is not None and worker.role == "partial":
                    shared += found == number and worker(f"not cache.evict('k') and {ASKED} == {before}") is True
        assert shared > ROUNDS


def test_a_worker_stamps_its_next_write_above_a_confirmed_one_without_hearing_of_it(host):
    """N7. The worker's wall clock stands still in the millisecond of that write, so only shared memory can tell it."""
    with Worker(host) as replica, Worker(host, replica.address) as worker:
        assert worker("cache.wait_ready(30) and cache.get('attached')") is None
        barriers = "cache._assembly.roles.upstream.barriers"
        # The worker says so only after it has mapped the shared memory.
        eventually(lambda: replica(f"[len({barriers}._followers), len({barriers}._by_wall_clock)]") == [1, 0])
        stamp = replica("[[cache.set(n, n) for n in range(9)][-1].stamp, cache.wait_replicated(to='all')][0]")
        clock = "type(c := cache._assembly.roles.connection.follower.clock)(500, 60_000)"
        wall_ms = f"{stamp} >> __import__('crdtcache.core.clock').core.clock.COUNTER_BITS"
        assert (
            worker(f"[new := {clock}, setattr(new, 'shared_memory', c.shared_memory), new.issue({wall_ms})][2]") > stamp
        )


def test_a_worker_adds_to_the_shared_sum_of_a_counter_without_caching_it(host):
    is_cached = "'hits' in cache._state.table.entries"

    def add_uncached():
        """Each round adds 2. The second worker asks instead if the sum is from the current millisecond."""
        total = first("[cache.incr('hits'), cache.wait_replicated(to='all')][0]")
        second("[cache.evict('hits'), cache.wait_replicated(to='all'), time.sleep(0.005)] and None")
        added, cached, read = second(f"[cache.incr('hits'), {is_cached}, cache['hits']]")
        assert added == read == total + 1
        second("cache.wait_replicated(to='all') and None")
        return not cached

    with Worker(host) as replica, Worker(host, replica.address) as first, Worker(host, replica.address) as second:
        for change in ("delete('hits')", "set('hits', 40)", "clear()", "touch('hits', 0.001)"):
            eventually(add_uncached)
            second("cache.evict('hits')")
            replica(f"[cache.{change}, cache.wait_replicated(to='all'), time.sleep(0.005)] and None")
            assert second("cache.incr('hits')") == (41 if "set" in change else 1), change
            second("cache.wait_replicated(to='all') and None")


def test_a_sum_stays_in_shared_memory_when_another_replica_begins_to_count(host):
    key = "__import__('crdtcache.core.table.table').core.table.table.sum_key('hits')"
    shared = f"(entry := cache._state.table.shared({key}, int(time.time() * 1_000), True)) and entry[-1]"
    with (
        Worker(host) as replica,
        Worker(host, replica.address) as worker,
        Node([replica.address], listen=None, control=False) as other,
    ):
        assert worker("[cache.wait_ready(60), cache.incr('hits', ttl=600), cache.evict('hits')][1]") == 1
        eventually(lambda: other.get("hits") == worker(shared) == 1)
        other.incr("hits", ttl=600)
        eventually(lambda: worker(shared) == 2)


def test_no_value_is_stale_and_no_absence_false_beside_deletes_clears_and_a_killed_replica():
    seen = stress(seconds=0)
    assert not any(seen[fault] for fault in FAULTS), seen
    assert min(seen["misses without a question"], seen["confirmed keys found"]) > 50, seen


def test_a_worker_decides_on_its_own_writes_while_its_replica_is_stalled(host):
    with Worker(host) as replica, Worker(host, replica.address) as worker:
        assert worker("cache.wait_ready(60)")
        replica("[cache.set_many(dict.fromkeys('abc', 1)), cache.wait_replicated(to='all')] and None")
        worker("setattr(sys.modules['crdtcache.timeouts'].TIMEOUTS, 'upstream_ns', 10**8)")
        replica.freeze()
        try:
            worker("setattr(cache._state.backend, 'lease_ms', int(1_000 * time.time()) + 60_000)")
            worker("cache.set_many(dict.fromkeys('abc', 10)) and None")
            seen = worker("[cache.touch('a', 600), cache.get('a'), cache.incr('b'), cache.delete('c')]")
            worker("setattr(sys.modules['crdtcache.timeouts'].TIMEOUTS, 'answer_s', 0.1)")
            popped = worker("cache.pop('a')")
        finally:
            replica.process.send_signal(signal.SIGCONT)
        assert seen == [True, 10, 11, True]
        assert "who may pop this key" in popped["raised"]  # one winner needs an election
        eventually(lambda: replica("cache.get_many('a b c'.split())") == {"a": 10, "b": 11})
        assert replica("cache.delete('a') and cache.wait_replicated(to='all', timeout=30).ok")
        assert worker("cache.get('a')") is None


def test_a_touch_and_a_first_increment_ask_nothing_and_show_before_they_are_applied(host):
    with Worker(host) as replica, Worker(host, replica.address) as worker:
        assert worker("cache.wait_ready(60)")
        replica("setattr(sys.modules['crdtcache.timeouts'].TIMEOUTS, 'shared_absence_ms', 60_000)")
        worker("cache.set_many({'longer': 'a', 'ended': 'b', 'number': 40}, ttl=600) and None")
        worker("[cache.set('tagged', 'c', ttl=600, tags=['t']), cache.invalidate_tags('t')] and None")
        worker("[cache.delete('new'), cache.wait_replicated(to='region'), time.sleep(0.005)] and None")
        assert worker("cache.touch('tagged', 60)") is False
        before = worker(ASKED)
        replica.freeze()
        try:
            worker("setattr(cache._state.backend, 'lease_ms', int(1_000 * time.time()) + 60_000)")
            touched = worker("[cache.touch('longer', 5), cache.touch('longer', 7_200), cache.touch('new', 60)]")
            counted = worker("[cache.incr('new'), cache.incr('new'), cache.incr('number', 2), cache['number']]")
            shown = worker("[cache['longer'], cache.ttl('longer') > 7_000, cache.touch('ended', 0.001)]")
            ended = worker("time.sleep(0.005) or cache.get('ended')")
            asked = worker(ASKED) - before
        finally:
            replica.process.send_signal(signal.SIGCONT)
        assert (touched, counted, shown) == ([True, True, False], [1, 2, 42, 42], ["a", True, True])
        assert (ended, asked) == (None, 0)
        assert worker("cache.wait_replicated(to='region', timeout=30).ok")
        assert replica("[cache['new'], cache['number'], cache.ttl('longer') > 7_000]") == [2, 42, True]


def test_a_closed_worker_misses_even_what_it_wrote(host):
    with Worker(host) as replica, Worker(host, replica.address) as worker:
        assert worker("cache.wait_ready(60)")
        replica("[cache.set_many(dict.fromkeys('ab', 1)), cache.wait_replicated(to='all')] and None")
        worker("cache.set_many(dict.fromkeys('ab', 2)) and None")
        assert worker("[cache.evict('a'), cache.evict('a')]") == [True, False]
        assert worker("[cache.close(), cache.get('a'), cache.get('b')][1:]") == [None, None]


def test_a_replica_that_may_lack_entries_guarantees_no_absence(host):
    with Worker(host) as replica, Worker(host, replica.address) as worker:
        misses_at_once = f"[len(cache), {ASKED} == (cache.get(time.time_ns()) or {ASKED})][1]"
        eventually(lambda: worker(misses_at_once))
        replica("setattr(type(cache._assembly.roles), 'update_upstream', lambda _: None)")
        replica("setattr(cache._assembly.roles.upstream, 'authoritative', False)")
        time.sleep(TIMEOUTS.shared_absence_ms / 1_000)  # the guarantee of its last turn ends
        assert not any(worker(misses_at_once) for _ in range(5))
