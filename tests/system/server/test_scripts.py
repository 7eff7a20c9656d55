"""Lua scripts: what they may do, and their limits. `answers.txt` compares their replies with those of Redis."""

import hashlib
import itertools
import os
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import hiredis
import pytest

from crdtcache.testing import LocalCluster
from tests.extras import needed
from tests.system.server.support import Peer, door, port_of
from tests.waiting import eventually

needed("lupa")


@pytest.fixture(scope="module")
def shared():
    with door() as (cache, port):
        yield cache, port


@pytest.fixture
def client(shared):
    shared[0].clear()
    with Peer(shared[1]) as peer:
        yield peer


def child_of(node):
    return node._lifecycle.driver.clients["resp"]._server.lua._process


class TestUse:
    def test_a_script_is_kept_whenever_it_compiles_whatever_it_returns(self, client):
        scripts = ["return redis.error_reply('ERR Error compiling script')", "return ("]
        assert all("Error compiling script" in str(client.ask("EVAL", script, 0)) for script in scripts)
        assert client.ask("SCRIPT", "EXISTS", *(hashlib.sha1(each.encode()).hexdigest() for each in scripts)) == [1, 0]

    def test_a_script_sees_the_version_that_the_port_names(self, client):
        text, number = client.ask("EVAL", "return {redis.REDIS_VERSION, redis.REDIS_VERSION_NUM}", 0)
        assert b"redis_version:%b\r\n" % text in client.ask("INFO", "server")
        assert number.to_bytes(3) == bytes(map(int, text.split(b".")))

    def test_a_script_cannot_keep_its_writes_to_itself_and_none_is_left_to_kill(self, client):
        assert client.ask("EVAL", "redis.set_repl(redis.REPL_ALL) return 1", 0) == 1
        assert "only REPL_ALL" in str(client.ask("EVAL", "redis.set_repl(redis.REPL_NONE)", 0))
        assert str(client.ask("SCRIPT", "KILL")).startswith("NOTBUSY")

    @pytest.mark.parametrize("protocol", [2, 3])
    def test_big_numbers_and_verbatim_strings_are_returned(self, shared, protocol):
        script = "return {{big_number='123'}, {verbatim_string={format='txt', string='a b'}}}"
        with Peer(shared[1], protocol) as peer:
            assert peer.ask("EVAL", script, 0) == [b"123", b"a b"]

    def test_a_script_is_atomic_for_clients_and_threads_of_its_node(self, shared, client):
        cache, port = shared
        double = "local n = redis.call('get', 'n'); redis.call('set', 'n', n + 1); return redis.call('get', 'n') - n"

        def by_script(_):
            with Peer(port) as peer:
                return {peer.ask("EVAL", double, 0) for _ in range(50)}

        cache["n"] = 0
        with ThreadPoolExecutor(3) as pool:
            steps = pool.map(by_script, range(3))
            for _ in range(200):
                cache.incr("n")
            assert list(steps) == [{1}] * 3
        assert client.ask("GET", "n") == b"350"

    def test_increments_of_scripts_add_up_on_all_nodes(self):
        with LocalCluster(2, resp="127.0.0.1:0") as cluster:
            with Peer(port_of(cluster[0])) as one, Peer(port_of(cluster[1])) as two:
                for peer in (one, two):
                    eventually(lambda peer=peer: peer.ask("GET", "n") is None)
                cluster.cut(0, 1)
                for peer, step in ((one, 3), (two, 4)):
                    assert peer.ask("EVAL", "return redis.call('incrby', KEYS[1], ARGV[1])", 1, "n", step) == step
            cluster.heal()
            assert cluster.converged()
            assert [node["n"] for node in cluster] == [7, 7]

    def test_replies_keep_their_order_while_the_child_starts(self):
        with door() as (_, port), Peer(port) as peer:
            script = [b"EVAL", b"return redis.call('incr', 'n')", b"0"]
            peer.send([b"INCR", b"n"], [b"CLIENT", b"REPLY", b"SKIP"], script, [b"INCR", b"n"], script)
            assert [peer.read() for _ in range(3)] == [1, 3, 4]

    def test_a_transaction_waits_for_the_child(self):
        with door() as (_, port), Peer(port) as peer:
            replies = peer.ask_all([[b"MULTI"], [b"EVAL", b"return 7", b"0"], [b"EXEC"], [b"PING"]])
            assert replies == [b"OK", b"QUEUED", [7], b"PONG"]

    def test_large_values_pass_in_both_directions(self, client):
        value = bytes(range(256)) * 4_000
        script = "redis.call('set', 'a', ARGV[1]); return redis.call('get', 'a')"
        assert client.ask("EVAL", script, 0, value) == value

    def test_a_near_cache_is_notified_of_keys_that_a_script_has_read(self, shared):
        with Peer(shared[1], protocol=3) as reader:
            reader.ask("CLIENT", "TRACKING", "ON")
            reader.ask("EVAL", "return redis.call('get', 'flag')", 0)
            shared[0]["flag"] = 1
            assert reader.read() == [b"invalidate", [b"flag"]]

    def test_an_unknown_command_is_named(self, client):
        assert "from script: 'HSET'" in str(client.ask("EVAL", "return redis.call('HSET', 'a', 'b', 'c')", 0))

    def test_without_lupa_the_error_and_the_log_name_the_extra(self, monkeypatch, caplog):
        monkeypatch.setitem(sys.modules, "lupa", None)
        with door() as (_, port), Peer(port) as peer:
            for command in (["EVAL", "return 1", 0], ["SCRIPT", "LOAD", "return 1"]):
                assert "pip install 'crdtcache[redis]'" in str(peer.ask(*command))
            *_, (refusal, count) = peer.ask_all([[b"MULTI"], [b"EVAL", b"", b"0"], [b"INCR", b"n"], [b"EXEC"]])
            assert ("crdtcache[redis]" in str(refusal), count) == (True, 1)
        assert caplog.text.count("crdtcache[redis]") == 1

    def test_the_cache_of_scripts_drops_the_least_recently_used(self, client, monkeypatch):
        monkeypatch.setattr("crdtcache.server.redis.lua.runner.CACHE_BYTES", 1_000)
        first, second = (client.ask("SCRIPT", "LOAD", f"return {number}") for number in (1, 2))
        for number in range(3, 20):
            client.ask("EVAL", f"return {number}", 0)
            assert client.ask("EVALSHA", first, 0) == 1
        assert str(client.ask("EVALSHA", second, 0)).startswith("NOSCRIPT")
        assert b"number_of_cached_scripts:4\r\n" in client.ask("INFO", "memory")
        assert "at most 1048576 bytes" in str(client.ask("SCRIPT", "LOAD", " " * 2_000_000))


ABSENT = """python os io load loadstring loadfile dofile require module package debug getfenv setfenv newproxy
collectgarbage print"""


class TestSandbox:
    @pytest.mark.parametrize("name", ABSENT.split())
    def test_no_way_leads_to_the_global(self, client, name):
        for way in (name, f"_G.{name}", f"_G._G['{name}']", f"coroutine.wrap(function() return {name} end)()"):
            assert f"nonexistent global variable '{name}'" in str(client.ask("EVAL", f"return {way}", 0))
        assert client.ask("EVAL", f"return rawget(_G, '{name}') == nil", 0) == 1

    def test_bytecode_can_be_neither_made_nor_loaded(self, client):
        from lupa import lua51

        bytecode = lua51.LuaRuntime(encoding=None).eval("string.dump(function() return 1 end)")
        assert "bytecode is not accepted" in str(client.ask("EVAL", bytecode, 0))
        assert "Error compiling" in str(client.ask("EVAL", b"#!lua\n" + bytecode, 0))
        assert client.ask("EVAL", "return string.dump == nil and ('').dump == nil", 0) == 1

    @pytest.mark.parametrize("value", ["''", "_G", "string", "redis", "cjson", "cjson.null", "redis.call", "1"])
    def test_no_metatable_can_be_had_or_replaced(self, client, value):
        assert client.ask("EVAL", f"return not getmetatable({value})", 0) == 1
        assert isinstance(client.ask("EVAL", f"setmetatable({value}, {{}})", 0), hiredis.ReplyError)

    def test_a_script_changes_nothing_for_the_next_one(self, client):
        script = """
            local clean = string.upper('a') .. ('b'):upper() .. type(redis.call) .. #KEYS .. tostring(rawget(_G, 'x'))
            rawset(string, 'upper', tostring); rawset(redis, 'call', 1); rawset(_G, 'x', 1); KEYS[1] = 1
            return clean"""
        assert [client.ask("EVAL", script, 0) for _ in range(2)] == [b"ABfunction0nil"] * 2

    @pytest.mark.parametrize("call", ["cjson.decode, ('['):rep(1e5)", "cjson.decode, '\"\\\\ud800\"'", "redis.sha1hex"])
    def test_a_failure_in_python_reaches_the_script_as_text(self, client, call):
        assert client.ask("EVAL", f"return type(select(2, pcall({call})))", 0) == b"string"

    def test_a_reply_cannot_be_split_into_two(self, client):
        for script in ("return {ok='a\\r\\n:1'}", "return {err='a\\r\\n:1'}", "error('a\\r\\n:1')"):
            assert client.ask_all([[b"EVAL", script.encode(), b"0"], [b"PING"]])[1] == b"PONG"

    @pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
    def test_the_child_has_no_secrets_and_can_open_nothing(self, monkeypatch):
        import resource

        monkeypatch.setenv("SHOP_SECRET", "hush")
        with door() as (cache, port), Peer(port) as peer:
            peer.ask("EVAL", "", 0)
            pid = child_of(cache).pid
            with open(f"/proc/{pid}/environ", "rb") as file:  # noqa: PTH123
                assert b"hush" not in file.read()
            assert sorted(os.listdir(f"/proc/{pid}/fd")) == ["0", "1", "2"]  # noqa: PTH208
            assert resource.prlimit(pid, resource.RLIMIT_NOFILE) == (0, 0)
            assert resource.prlimit(pid, resource.RLIMIT_AS) == (512 << 20, 512 << 20)


RUNAWAYS = {
    "an endless loop": ("while true do end", "ended after"),
    "a loop that catches errors": ("while true do pcall(function() while true do end end) end", "ended after"),
    "a loop of commands": ("while true do redis.call('incr', 'n') end", "ended after"),
    "a slow pattern": ("return ('a'):rep(50):find(('a?'):rep(50) .. ('a'):rep(50))", "ended after"),
    "a string of 1 GB": ("return ('x'):rep(2^30)", "MiB of memory"),
    "a string that doubles": ("local s = 'x' while true do s = s .. s end", "MiB of memory"),
    "deep recursion": ("local function f() return 1 + f() end return f()", "stack overflow"),
    "recursion through C": ("local function f() ('a'):gsub('a', f) end f()", "C stack overflow"),
    "recursion in a pattern": ("return ('a'):rep(1e6):find(('a?'):rep(1e6))", "crashed Lua"),
    "a reply that holds itself": ("local t = {} t[1] = t return t", "stack limit"),
}


class TestLimits:
    @pytest.mark.parametrize("name", RUNAWAYS)
    def test_a_runaway_ends_with_an_error_and_the_next_script_runs(self, client, monkeypatch, name):
        script, reason = RUNAWAYS[name]
        monkeypatch.setattr("crdtcache.server.redis.lua.runner.TIME_S", 0.2 if reason == "ended after" else 8)
        assert reason in str(client.ask("EVAL", script, 0))
        monkeypatch.undo()
        assert client.ask("EVAL", "return 1", 0) == 1

    @pytest.mark.parametrize("keeps_gil", [True, False])
    def test_a_busy_thread_of_the_application_ends_no_script(self, client, monkeypatch, keeps_gil):
        """Each command waited a switch interval for the GIL, and that counted as the time of the script."""
        monkeypatch.setattr("crdtcache.server.redis.lua.runner.TIME_S", 0.3)
        monkeypatch.setattr("crdtcache.server.redis.lua.runner._MOST_WAITS", 200)
        if not keeps_gil:
            monkeypatch.setattr("crdtcache.server.redis.lua.runner.ask_with_gil", lambda *_: (0, b""))
        done = threading.Event()
        client.ask("EVAL", "return 1", 0)
        threading.Thread(target=lambda: all(not done.is_set() for _ in itertools.count()), daemon=True).start()
        try:
            assert client.ask("EVAL", "for i = 1, 100 do redis.call('set', i, i) end return 1", 0) == 1
        finally:
            done.set()

    def test_the_limit_stops_one_slow_command(self, monkeypatch):
        looked_at = []

        def slow_match(name):
            looked_at.append(name)
            end_s = time.thread_time() + 0.001
            while time.thread_time() < end_s:
                pass

        monkeypatch.setattr("crdtcache.server.redis.lua.runner.TIME_S", 0.1)
        monkeypatch.setattr("crdtcache.server.redis.key_commands.matcher", lambda _: slow_match)
        with door() as (cache, port), Peer(port) as peer:
            cache.set_many({f"key:{number}": "x" for number in range(5_000)})
            for command in ("'keys', '*'", "'scan', 0, 'count', 5000, 'match', '*'"):
                looked_at.clear()
                assert "ended after" in str(peer.ask("EVAL", f"return redis.pcall({command})", 0))
                assert len(looked_at) < 300

    def test_the_scripts_of_a_transaction_share_their_time(self, client, monkeypatch):
        monkeypatch.setattr("crdtcache.server.redis.lua.runner.TIME_S", 0.2)
        short = [b"EVAL", b"for i = 1, 2e6 do end return 1", b"0"]
        replies = client.ask_all([[b"MULTI"], *[short] * 500, [b"INCR", b"n"], [b"EXEC"]])[-1]
        assert sum("ended after" in str(reply) for reply in replies) == 1
        assert ("an earlier script" in str(replies[-2]), replies[-1]) == (True, 1)

    @pytest.mark.long
    @pytest.mark.slow
    def test_a_pipeline_of_endless_scripts_costs_no_link(self):
        with LocalCluster(2, resp="127.0.0.1:0") as cluster, Peer(port_of(cluster[0])) as peer:
            eventually(lambda: peer.ask("GET", "n") is None)
            lost = []
            for node in cluster:
                node.on("peer_down", call=lost.append)
            peer.send(*[[b"EVAL", b"while true do end", b"0"]] * 5)  # together longer than a link may be silent
            for number in range(5):
                assert "ended after 0.7 seconds" in str(peer.read())
                cluster[1]["beat"] = number
                eventually(lambda number=number: cluster[0].get("beat") == number)
            assert lost == []


class TestChild:
    def test_it_is_replaced_if_it_dies_and_ends_with_its_node(self):
        with door() as (cache, port), Peer(port) as peer:
            assert child_of(cache) is None
            digest = peer.ask("SCRIPT", "LOAD", "return 1")
            child_of(cache).kill()
            child_of(cache).wait()
            assert peer.ask("EVALSHA", digest, 0) == 1
            child = child_of(cache)
        eventually(lambda: child.returncode is not None)

    def test_one_that_is_stopped_does_not_hold_the_node(self):
        with door() as (cache, port), Peer(port) as peer:
            peer.ask("EVAL", "", 0)
            child_of(cache).send_signal(signal.SIGSTOP)
            assert "ended after" in str(peer.ask("EVAL", "return 1", 0, "x" * 900_000))
            assert peer.ask("EVAL", "return 1", 0) == 1

    def test_a_server_that_embeds_python_finds_the_interpreter(self, monkeypatch):
        monkeypatch.setattr(sys, "executable", "uwsgi")
        with door() as (_, port), Peer(port) as peer:
            assert peer.ask("EVAL", "return 1", 0) == 1

    @pytest.mark.slow
    def test_neither_a_fork_nor_a_pause_of_the_node_disturbs_a_script(self):
        program = """if True:
            import os, sys
            from tests.system.server.support import Peer, door
            with door() as (cache, port), Peer(port) as peer:
                peer.ask("EVAL", "", 0)
                if not (fork := os.fork()):
                    sys.exit()
                os.waitpid(fork, 0)
                print(port, flush=True)
                input()"""
        with subprocess.Popen([sys.executable, "-c", program], stdin=-1, stdout=-1) as process:
            with Peer(int(process.stdout.readline())) as peer:
                script = [b"EVAL", b"for i = 1, 20 do redis.call('incr', 'n') end return 1", b"0"]
                peer.send(*[script] * 200)
                assert peer.read() == 1
                process.send_signal(signal.SIGSTOP)
                threading.Timer(1.0, process.send_signal, [signal.SIGCONT]).start()  # longer than a script may take
                assert [peer.read() for _ in range(199)] == [1] * 199
            process.communicate(b"\n")
