"""`crdtcache serve` and the commands that ask it: real processes, a real socket, clean signals, exit codes."""

import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
from contextlib import contextmanager

import pytest

from crdtcache.cli import commands
from crdtcache.network.control_client import ask, choose
from tests.waiting import eventually

pytestmark = pytest.mark.skipif(not hasattr(socket, "AF_UNIX"), reason="no Unix sockets here")


@contextmanager
def served(name: str, *options: str, **environ: str):
    """A serving process, once it says so; it must end cleanly when the block has ended it, or is terminated."""
    command = [sys.executable, "-X", "dev", "-W", "error", "-m", "crdtcache", "serve", "--listen", "127.0.0.1:0"]
    process = subprocess.Popen(
        [*command, "--name", name, *options],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env={**os.environ, "TMPDIR": tempfile.gettempdir(), **environ},
    )
    try:
        process.banner = process.stdout.readline()
        assert process.banner.startswith("<Node "), process.stderr.read()
        yield process
    finally:
        process.terminate()
        _, errors = process.communicate(timeout=60)
    assert "Traceback" not in errors, errors
    assert "Warning" not in errors, errors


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


def test_a_flag_that_is_stored_as_text_is_said_to_be_true(run):
    with served("side"):
        status, _, hint = run("set", "flag", "false")
        assert status == 0
        assert hint.startswith(
            "stored the text 'false', which Python counts as true; for the value false, add --json-value"
        )
        assert run("set", "flag", "false", "--json-value")[2] == "confirmed by 1 of 1 nodes (side)"
        assert run("set", "name", "Ada")[2] == "confirmed by 1 of 1 nodes (side)"


def test_a_node_is_asked_by_command(run):
    with served("side", CRDTCACHE_SECRET="hush", CRDTCACHE_TTL="1h"):
        status, said, _ = run("status")
        assert status == 0
        assert "\n  side  this host, release " in said
        assert run("get", "k") == (1, "", "'k' is not here; `crdtcache inspect` says why")
        assert run("set", "k", "Ada", "--ttl", "90")[0] == 0
        assert run("get", "k") == (0, "Ada", "")
        assert run("inspect", "k")[1].startswith("'k' is here: written ")
        assert run("set", "k", '{"n": [1, null]}', "--json-value")[0] == 0
        assert json.loads(run("get", "k")[1]) == {"n": [1, None]}
        assert run("set", '["user", 42]', "Ada", "--json-key")[0] == 0
        assert run("get", '["user", 42]', "--json-key") == (0, "Ada", "")
        assert run("inspect", '["user", 42]', "--json-key")[1].startswith("('user', 42) is here")
        assert run("get", '["user", 42]')[0] == run("get", "42", "--json-key")[0] == 1
        assert run("del", "[", "--json-key")[0] == run("del", "1.5", "--json-key")[0] == 2
        assert run("del", "k") == (0, "deleted", "confirmed by 1 of 1 nodes (side)")
        assert run("del", "k")[1].startswith("not visible here")
        assert run("inspect", "k")[1].startswith("'k' is not here: deleted ")
        everything = json.loads(run("status", "--json")[1])
        assert everything["settings"]["secret"] == "***"
        assert everything["settings"]["ttl"] == 3_600
        assert run("top", "--count", "2", "--every", "0.01")[1].count("side  this host") == 2
        assert run("top")[1].count("side  this host") == 1  # its output is no terminal
        assert run("top", "--count", "0")[1].count("side  this host") == 1
        assert run("set", "k", "{", "--json-value")[0] == 2
        status, _, wrong = run("set", "k", "v", "--ttl", "soon")
        assert (status, "ttl='soon'" in wrong) == (2, True)


def test_a_ttl_of_none_overrides_the_default(run):
    with served("side", CRDTCACHE_TTL="1h"):
        assert run("set", "k", "Ada", "--ttl", "none")[0] == 0
        assert "never expires" in run("inspect", "k")[1]


def test_what_is_no_request_is_answered_too():
    with served("a"):
        control = choose("a")
        for request, words in [
            ("x", "a request is"),
            ({"do": "fly"}, "do='fly'"),
            ({"do": "get", "key": 5.0}, "KeyType"),
        ]:
            with pytest.raises(ValueError, match=words):
                ask(control, request)
        with socket.socket(socket.AF_UNIX) as raw:
            raw.connect(str(control))
            raw.sendall(b"\xff\n" + b"[" * 100_000 + b"\n" + b'{"do": "get", "key": "a"}\n')
            with raw.makefile("rb") as lines:
                assert b"error" in lines.readline()
                assert b"error" in lines.readline()
                assert json.loads(lines.readline()) == {"found": False, "value": None}
            raw.sendall(b"{" * 2_000)  # and goes away in the middle
        assert ask(control, {"do": "status"})["ready"] is True


def test_a_command_reaches_only_nodes_of_the_cluster_that_it_names(run):
    with served("a", "--cluster", "shop"):
        assert run("status", "--cluster", "shop")[0] == 0
        status, _, wrong = run("set", "k", "v", "--cluster", "bank")
        assert (status, "no node runs in cluster 'bank'" in wrong) == (1, True)


@pytest.mark.slow
def test_two_served_nodes_share_a_key_and_readiness_is_an_exit_code(run):
    with served("a") as first:
        with served("b", CRDTCACHE_PEERS=first.banner.split(" at ")[1].strip()):
            eventually(lambda: run("status", "--node", "b")[0] == 0)
            run("set", "k", "v", "--node", "a")
            eventually(lambda: run("get", "k", "--node", "b")[0] == 0)
            eventually(lambda: "this host, 2 replicas" in run("status", "--node", "a")[1])
        eventually(lambda: "  a  this host, release " in run("status")[1])  # b has left, so it is not missing
    with served("c", "--peers", "127.0.0.2:1"):
        status, said, _ = run("status")
        assert status == 1
        assert "NOT READY" in said


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT], ids=lambda number: number.name)
def test_a_signal_ends_it_cleanly_and_soon(number):
    with served("a", "--peers", "127.0.0.1:1") as process:
        process.send_signal(number)
        assert process.wait(9) == 0  # before the timeout of `close`
        assert f"leaving after {number.name}" in process.stdout.read()


def test_a_served_node_answers_redis_clients():
    with served("side", "--resp", "127.0.0.1:0") as process:
        host, port = process.banner.rpartition(" ")[2].strip().rsplit(":", 1)
        with socket.create_connection((host, int(port)), 10) as client:
            client.sendall(b"SET a 1\r\nGET a\r\n")
            assert client.makefile("rb").read(12) == b"+OK\r\n$1\r\n1\r\n"


def test_a_command_runs_without_any_output():
    """Some process managers close it for a service."""
    command = ["sh", "-c", 'exec "$0" -W error -m crdtcache secret >&- 2>&-', sys.executable]
    assert subprocess.run(command, check=False).returncode == 0
