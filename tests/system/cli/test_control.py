"""Every running node can be asked by command: workers, forks, restarts, and places that cannot be trusted."""

import json
import os
import re
import signal
import socket
import stat
import subprocess
import sys
import tempfile
import threading
from contextlib import suppress
from pathlib import Path

import pytest

import crdtcache
from crdtcache import Node
from crdtcache.cli import commands
from crdtcache.cli.commands import main
from crdtcache.network.control_client import NotRunning, ask, choose, follow, nodes
from crdtcache.process.socket_folder import directory
from crdtcache.storage.sqlite_file import SqliteFile
from crdtcache.testing import LocalCluster
from tests.ports import free_port
from tests.waiting import eventually

pytestmark = pytest.mark.skipif(not hasattr(socket, "AF_UNIX"), reason="no Unix sockets here")

# Forks workers that each use the node once, as a pre-forking web server does. They end with their standard input.
SERVICE = """
import os, sys
from crdtcache import Node
cache = Node(listen="127.0.0.1:0", name="web").start()
cache["user:1"] = "Ada"
workers = 0
while workers < 3 and os.fork():
    workers += 1
cache.get("user:1")
print("up", flush=True)
sys.stdin.read()
os._exit(0)
"""


@pytest.fixture(autouse=True)
def alone(monkeypatch):
    """The nodes of a test see no others of this host."""
    monkeypatch.setattr(tempfile, "tempdir", tempfile.mkdtemp())  # that of pytest can be too long for a socket


@pytest.fixture
def run(capsys):
    def run(*words: str) -> tuple[int, str, str]:
        status = commands.main(words)
        said = capsys.readouterr()
        return status, said.out.strip(), said.err.strip()

    return run


def test_a_job_can_collect_its_metrics_while_it_exits():
    """Jobs push their metrics from `atexit`, when Python's thread pools take no more work."""
    job = """if True:
        import atexit
        from crdtcache import Node
        from crdtcache.contrib.prometheus import NodeCollector
        collector = NodeCollector(Node(listen="127.0.0.1:0").start())
        atexit.register(lambda: print(*(metric.name for metric in collector.collect())))
    """
    variables = {**os.environ, "TMPDIR": tempfile.gettempdir()}
    with Node(listen="127.0.0.1:0", cluster="other"):
        eventually(nodes)
        ended = subprocess.run([sys.executable, "-c", job], env=variables, capture_output=True, text=True, check=True)
    assert "crdtcache_workers_missing" in ended.stdout.split(), ended.stderr


def test_each_forked_worker_of_a_service_can_be_asked(run):
    service = subprocess.Popen(
        [sys.executable, "-c", SERVICE],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env={**os.environ, "TMPDIR": tempfile.gettempdir()},
    )
    with service:
        eventually(lambda: len(nodes()) == 4)
        listed = json.loads(run("nodes", "--json")[1])
        assert len({node["pid"] for node in listed}) == 4
        for node in listed:
            assert node["name"] == ("web" if node["pid"] == service.pid else f"web-{node['pid']}")
            assert run("get", "user:1", "--node", str(node["pid"])) == (0, "Ada", "")
        eventually(lambda: run("keys") == (0, "user:1", ""))  # once all are connected
        assert run("status", "--processes")[1].count("web") >= 4
        service.stdin.close()
    # They end without a goodbye, and the sockets that they leave are removed.
    eventually(lambda: nodes() == [] and list(directory().iterdir()) == [])


def test_one_of_several_connected_workers_answers_for_all(run):
    with LocalCluster(3) as workers:
        assert all(worker.wait_ready(60, min_peers=2) for worker in workers)
        workers[0]["user:1"] = "Ada"
        assert workers.converged()
        assert run("get", "user:1") == (0, "Ada", "")
        assert run("keys") == (0, "user:1", "")
        assert run("del", "user:1")[0] == 0
        assert workers.converged()
        assert [dict(worker) for worker in workers] == [{}, {}, {}]
        with Node(listen=None, name="apart"):
            status, _, wrong = run("clear", "user")
            assert (status, "4 nodes run here and are not all connected: choose one with --node" in wrong) == (2, True)


def test_the_processes_and_their_peers_are_shown_only_on_request(run):
    with LocalCluster(3) as workers:
        assert all(worker.wait_ready(60, min_peers=2) for worker in workers)
        assert "(pid " not in run("status")[1]
        assert run("status", "--node", workers[0].name)[1].split("(pid ")[1].count(" lag ") == 2
        workers.cut(workers[0])
        # Two at the one, and it at the two others.
        eventually(lambda: run("status", "--processes")[1].count("not connected, ") >= 4)


def test_another_user_is_told_whose_nodes_run_here(run, monkeypatch):
    user = Path(tempfile.gettempdir()).owner()
    with Node(listen=None):
        with monkeypatch.context() as other:
            other.setattr(os, "getuid", lambda: 12_345)
            assert f"`sudo -u {user} crdtcache ...` asks the nodes of another user" in run("status")[2]
        assert run("status")[0] == 0
    assert "sudo" not in run("status")[2]


def test_default_names_say_which_program_and_process_it_is():
    program = "import os; from crdtcache import Node; node = Node(); print(node.name, flush=True)\n"
    program += "if not os.fork(): print(node.name)\nelse: os.wait()"
    with subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE, text=True) as process:
        parent, child = process.stdout.read().split()
    name = parent.removesuffix(f"-{process.pid}")
    assert "-python-" in name
    assert child.startswith(f"{name}-")
    assert child != parent


def test_a_killed_node_leaves_nothing_in_the_way_of_the_next(run):
    place = directory()
    place.mkdir(mode=0o700)
    with socket.socket(socket.AF_UNIX) as killed:
        killed.bind(str(place / "99999999-00000000.sock"))
        killed.listen()
    with Node(listen=None, name="next"):
        (found,) = place.iterdir()
        assert stat.S_IMODE(found.stat().st_mode) == 0o600
        assert stat.S_IMODE(place.stat().st_mode) == 0o700
        assert f"next (pid {os.getpid()})" in run("status", "--processes")[1]
    assert list(place.iterdir()) == []
    assert run("status")[0] == run("nodes")[0] == 1


def test_keys_are_listed_and_a_namespace_is_cleared(run):
    with Node(listen=None) as node:
        node.set_many({"page:1": 1, "page:2": 2, ("page", 3): 3, "pager": 4})
        assert sorted(run("keys", "page:")[1].splitlines()) == ['["page", 3]', "page:1", "page:2"]
        assert json.loads(run("keys", "--limit", "0", "--json")[1]) == {"keys": [], "count": 4}
        assert run("keys", "--limit", "3")[2].startswith("and 1 more")
        status, _, wrong = run("del", "page:*")
        assert (status, "`crdtcache clear page`" in wrong, len(node)) == (2, True, 4)
        assert run("clear", "pa*")[0] == 2
        assert run("get", "--json-key", "[" * 100_000)[0] == 2
        assert json.loads(run("clear", "page", "--json")[1]) == {"cleared": 3}
        assert list(node) == ["pager"]


@pytest.mark.parametrize("stored", [":1:price", ":7:price", "shop:1:price", "shop:price"])
def test_all_commands_name_the_key_of_a_framework_until_it_is_deleted(run, stored):
    with Node(listen=None) as node:
        node.set_many({stored: -1, "oldprice": 1})
        for words in (["del"], ["inspect"], ["get"], ["keys"], ["clear"], ["set", "3"], ["get"], ["inspect"], ["del"]):
            _, said, hint = run(words[0], "price", *words[1:])
            assert hint.startswith(f"did you mean {stored!r}?"), words
            assert "deleted everywhere" not in said
        assert node[stored] == -1
        assert run("del", stored) == (0, "deleted", f"confirmed by 1 of 1 nodes ({node.name})")
        assert "did you mean" not in run("del", "price")[2]


def test_del_tells_a_script_which_keys_it_has_left(run):
    with Node(listen=None) as node:
        node[":1:price"] = -1
        assert run("del", "price")[1] == "still stored: :1:price; deleted only 'price', which was not visible here"
        assert json.loads(run("del", "price", "--json")[1])["similar"] == [":1:price"]


def test_commands_name_tuples_numbers_counters_and_prefixes(run):
    with Node(listen=None) as node:
        node.set_many({("user", 42): "Ada", 7: "seven", ":1:page:1": "home"})
        node.incr("shop:1:visits")
        assert """--json-key '["user", 42]'""" in run("del", "user:42")[2]
        assert "--json-key '7'" in run("del", "7")[2]
        assert "'shop:1:visits'" in run("del", "visits")[2]
        assert "':1:page:1'" in run("clear", "page")[2]
        assert run("clear", ":1:page")[0] == 0
        assert ":1:page:1" not in node


def test_a_tombstone_does_not_hide_djangos_key_from_inspect():
    node = Node()
    node[":1:price"] = -1
    node.delete("price")
    assert "':1:price' is here" in node.inspect("price")
    node.delete(":1:price")
    assert "':1:price' is not here: deleted" in node.inspect("price")


def test_another_host_names_the_replica_of_a_worker_that_has_ended():
    with Node(listen="127.0.0.1:0", name="host-a") as other:
        shared = {"peers": [other.status()["address"]], "listen": "127.0.0.1:0", "one_copy_per_host": True}
        with Node(name="host-b", **shared) as replica:
            assert replica.wait_ready(30)
            with Node(name="worker", **shared) as worker:
                worker.delete("price")
            eventually(lambda: "by a follower of host-b in default" in other.inspect("price"))
            assert "by worker in default" in replica.inspect("price")


def test_a_node_without_a_socket_works_and_says_so(run):
    directory().mkdir(mode=0o700)
    directory().chmod(0o777)
    with Node(listen=None) as node, Node(listen=None, control=False) as silent:
        assert "can be written by others" in node.status()["conditions"][0]
        node["a"] = 1
        assert silent.status()["conditions"] == []
        status, _, wrong = run("nodes")
        assert (status, "can be written by others" in wrong) == (1, True)
    assert list(directory().iterdir()) == []


def test_a_socket_that_others_could_have_put_there_is_not_asked(tmp_path, monkeypatch):
    path = tmp_path / "a.sock"
    tmp_path.chmod(0o700)
    with socket.socket(socket.AF_UNIX) as stranger:
        stranger.bind(str(path))
        stranger.listen()
        path.chmod(0o777)
        with pytest.raises(PermissionError, match=r"a\.sock can be written by others \(mode 777\)"):
            ask(path, {"do": "node"})
        (tmp_path / "link").symlink_to(tmp_path)
        with pytest.raises(PermissionError, match="is a symbolic link"):
            ask(tmp_path / "link" / "a.sock", {"do": "node"})
        monkeypatch.setattr(os, "getuid", lambda: tmp_path.stat().st_uid + 1)
        with pytest.raises(PermissionError, match="belongs to another user"):
            ask(path, {"do": "node"})


def test_a_paused_node_is_listed_with_the_reason(run):
    program = "from crdtcache import Node; Node(listen=None, name='slow').start(); input()"
    environment = {**os.environ, "TMPDIR": tempfile.gettempdir()}
    with subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE, env=environment) as process:
        eventually(nodes)
        path = choose("slow")
        process.send_signal(signal.SIGSTOP)
        try:
            eventually(lambda: "does not answer: timed out" in run("nodes")[1])  # the signal needs a moment
            assert path.exists()
        finally:
            process.send_signal(signal.SIGCONT)
            process.stdin.close()


def test_one_command_shows_which_worker_lacks_a_key_and_why(run):
    with (
        Node(listen=None, name="one") as one,
        Node(listen=None, name="two") as two,
        Node(listen=None, name="six") as six,
    ):
        for node in (one, two):
            node["user:42"] = "Ada"
        two.evict("user:42")
        first, *lines = run("inspect", "user:42")[1].splitlines()
        assert first == "1 of 3 nodes here have it"
        assert lines[-1].startswith("one ")  # those that lack it are first
        answers = dict(line.split(f" (pid {os.getpid()}): ") for line in lines)
        assert answers.keys() == {"one", "two", "six"}
        assert answers["one"].startswith("'user:42' is here")
        assert answers["two"].startswith("'user:42' is not in this memory (evicted)")
        assert answers["six"].startswith("'user:42' is not here: nothing is known of it")
        assert run("inspect", "user:42", "--node", "six")[1] == answers["six"]
        assert [json.loads(line)["name"] for line in run("inspect", "a", "--json")[1].splitlines()]
        assert six.get("user:42") is None


def test_inspect_reports_a_result_that_was_too_large(run):
    with LocalCluster(2, max_value_bytes="10KB") as workers:
        load = workers[0].cached(key="page:{name}")(lambda name: "x" * 20_000)
        assert len(load("home")) == 20_000
        said = run("inspect", "page:home", "--node", workers[0].name)[1]
        assert said.startswith("'page:home' is not here: this node could not store it ")
        assert re.search(r"\(a value of 20000 bytes is above the limit of 99\d\d bytes\)$", said)  # less its tags
        workers[0]["page:home"] = "<html>"
        assert "is here" in run("inspect", "page:home", "--node", workers[0].name)[1]


def test_get_finds_a_value_that_any_node_here_has(run):
    with LocalCluster(3) as workers:
        workers[0]["user:42"] = "Ada"
        assert workers.converged()
        for worker in workers[1:]:
            worker.evict("user:42")
        for worker in workers:
            assert run("get", "user:42", "--node", worker.name) == (0, "Ada", "")  # fetched where it is gone
        workers[1].evict("user:42")
        assert run("get", "user:42") == (0, "Ada", "")
        status, _, wrong = run("get", "user:43")
        assert (status, "'user:43' is not on any of the 3 nodes here" in wrong) == (1, True)


def test_a_node_that_is_cut_off_says_so_when_a_key_is_missing(run):
    with Node(listen=None, peers=["127.0.0.1:1"]) as node:
        eventually(lambda: node.status()["conditions"])
        sentence, why = run("inspect", "user:42")[1].splitlines()
        assert sentence.startswith("'user:42' is not here")
        assert why.startswith("  this node is not ready: no other node can be reached")


def test_changes_can_be_watched_until_the_node_ends():
    command = [sys.executable, "-u", "-m", "crdtcache", "watch", "user:", "--json"]
    environment = {**os.environ, "TMPDIR": tempfile.gettempdir()}
    with Node(listen=None) as node:
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, env=environment) as watching:
            eventually(lambda: node._assembly.state.listening)
            node["other"] = 1
            node["user:42"] = ["Ada"]
            del node["user:42"]
            changes = [json.loads(watching.stdout.readline()) for _ in range(2)]
            assert changes[0] == {"kind": "set", "key": "user:42", "value": ["Ada"], "remote": False}
            assert changes[1]["kind"] == "deleted"
            watching.send_signal(signal.SIGINT)
            assert watching.wait() == 130
        eventually(lambda: not node._assembly.state.listening)  # the node does not go on telling nobody
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, env=environment) as watching:
            eventually(lambda: node._assembly.state.listening)
            node.close()
            assert watching.wait() == 1
            assert b"the node has ended" in watching.stderr.read()


def test_the_network_does_not_wait_for_the_disk_with_a_change_by_command(tmp_path, monkeypatch):
    go_on, run = threading.Event(), SqliteFile._run

    def slow(file, statement, *values):
        if statement == "COMMIT":
            go_on.wait(10)
        return run(file, statement, *values)

    with Node(listen="127.0.0.1:0", path=tmp_path / "cache", durability="safe"):
        [path] = directory().glob("*.sock")
        monkeypatch.setattr(SqliteFile, "_run", slow)
        try:
            assert "version" in ask(path, {"do": "set", "key": "a", "value": 1}, 3)
        finally:
            go_on.set()


def test_a_watcher_that_goes_is_no_error(caplog):
    with Node(listen="127.0.0.1:0") as node:
        [path] = directory().glob("*.sock")
        for _ in range(20):
            eventually(lambda: not node._assembly.state.listening)
            with socket.socket(socket.AF_UNIX) as watcher:
                watcher.connect(str(path))
                watcher.sendall(b'{"do": "watch"}\n')
                eventually(lambda: node._assembly.state.listening)
                node.update(dict.fromkeys(range(100), 1))
                watcher.recv(1)
    assert [record for record in caplog.records if record.levelname == "ERROR"] == []


def test_top_adds_up_all_workers(run, monkeypatch):
    with LocalCluster(2) as workers:
        workers[0]["user:42"] = "Ada"
        assert workers.converged()
        for worker, lookups in zip(workers, (1, 3), strict=True):
            for _ in range(lookups):
                worker.get("user:42" if worker is workers[0] else "user:43")
        hot = {workers[0].name: [("user:42", 1.0)], workers[1].name: [("user:43", 1.0)]}
        monkeypatch.setattr(Node, "hot_keys", lambda node, *_: hot[node.name])
        said = run("top", "--count", "1")[1].splitlines()
        [figures] = [line for line in said if line.startswith("this host: ")]
        assert figures.endswith(", 2 workers, 4 lookups, 25.0 % of them hits")
        assert [line for line in said if "% of lookups" in line] == [
            "   75.0 % of lookups: user:43",
            "   25.0 % of lookups: user:42",
        ]


def test_top_shows_hit_ratio_regions_and_the_most_used_keys(run, monkeypatch):
    with Node(listen=None, name="web", region="eu") as node:
        node["user:42"] = "Ada"
        for key in ("user:42", "user:42", "user:42", "user:43"):
            node.get(key)
        monkeypatch.setattr(type(node), "hot_keys", lambda *_: [("user:42", 0.75)])
        said = run("top", "--count", "1")[1].splitlines()
        assert said[:2] == [f"{node.cluster}: ready, no other host is known", "region eu"]
        assert said[2].startswith(f"  web  this host, release {crdtcache.__version__}, up ")
        assert said[3].endswith("1 worker, 4 lookups, 75.0 % of them hits")
        assert said[4:6] == ["disk: none (no path=)", "   75.0 % of lookups: user:42"]


def test_top_names_the_function_of_a_job_that_has_ended(run):
    with Node(listen="127.0.0.1:0", max_bytes="1MB") as service:
        with Node(peers=[service.status()["address"]], follow=True) as job:
            assert job.wait_ready(30)

            @job.cached()
            def export(number):
                return "x" * 20_000

            for number in range(60):
                export(number)
        eventually(lambda: service.stats()["evicted"] + len(service) == 60)
        first_row = run("top", "--count", "1")[1].split("function or prefix")[1].splitlines()[1]
        name, keys, *_, evictions, _, _ = first_row.split()
        assert name.endswith(".export()")
        assert (int(keys), int(evictions)) == (len(service), 60 - len(service))


def test_top_shows_the_others_while_one_node_hangs_or_ends(run, monkeypatch):
    def answer(path, request, timeout_s=5.0, _user=None):
        if request["do"] == "top" and str(path) == hanging:
            raise NotRunning("it does not answer")
        return ask(path, request, timeout_s)

    with LocalCluster(2) as workers:
        hanging = str(choose(workers[0].name))
        monkeypatch.setattr("crdtcache.cli.asking.ask", answer)
        status, said, complaint = run("top", "--count", "2", "--every", "0", "--processes")
        assert (status, complaint.splitlines()) == (0, ["it does not answer"] * 2)
        assert said.count(f"{workers[1].name} (pid ") == 2
        assert run("top", "--count", "1", "--node", workers[0].name)[:2] == (0, "")


def test_a_node_that_is_killed_while_it_writes_has_ended(tmp_path):
    with socket.socket(socket.AF_UNIX) as killed:
        path = tmp_path / "node.sock"
        killed.bind(str(path))
        path.chmod(0o600)
        killed.listen()

        def answer():
            connection, _ = killed.accept()
            with connection:
                connection.recv(1_000)
                connection.sendall(b'{"kind": "set"}\n{"kind": "s')

        thread = threading.Thread(target=answer)
        thread.start()
        assert list(follow(path, {"do": "watch"})) == [{"kind": "set"}]
        thread.join()


def test_keys_are_shown_in_a_locale_that_lacks_their_letters():
    with Node(listen=None) as node:
        node["zürich"] = 1
        environment = {**os.environ, "TMPDIR": tempfile.gettempdir(), "PYTHONIOENCODING": "ascii"}
        command = [sys.executable, "-m", "crdtcache", "keys", "--cluster", node.cluster]
        assert subprocess.run(command, env=environment, capture_output=True, check=False).stdout == b"z\\xfcrich\n"


@pytest.mark.parametrize(("option", "said"), [("--every=-1", "no time to wait"), ("--help", "CRDTCACHE_CLUSTER")])
def test_odd_options_give_a_message(option, said, capsys, monkeypatch):
    monkeypatch.setenv("CRDTCACHE_CLUSTER", "a%b")
    with suppress(SystemExit):
        main(["top", option])
    assert said in "".join(capsys.readouterr())


def test_a_change_fails_on_a_node_that_has_started_during_a_partition(run):
    seed = f"127.0.0.1:{free_port()}"
    with Node(listen="127.0.0.1:0", peers=[seed]) as node:
        node["sessions:1"] = "Ada"
        status, said, hint = run("clear", "sessions")
        assert (status, said.startswith("deleted so far on 1 of 2 nodes"), len(node)) == (1, True, 0)
        assert "no answer from" in hint


def test_del_fails_if_the_key_is_stored_only_behind_djangos_prefix(run):
    with Node(listen=None) as node:
        node["b2b:1:price"] = 1
        assert [run("del", key)[0] for key in ("price", "b2b:1:price", "price")] == [1, 0, 0]
