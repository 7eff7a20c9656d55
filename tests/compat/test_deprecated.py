"""What programs could use before 0.2.0 still works, with a warning that says what to do."""

from __future__ import annotations

import dataclasses
import json
import pickle
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

import crdtcache
from crdtcache import Node, Tuning
from crdtcache.cli.commands import main

COMMAND = [sys.executable, "-m", "crdtcache"]
unix = pytest.mark.skipif(not hasattr(socket, "AF_UNIX"), reason="no Unix sockets here")


def test_unknown_is_a_class_of_which_no_value_is_an_instance():
    with pytest.warns(DeprecationWarning, match="is a miss") as said:
        unknown = crdtcache.Unknown
    assert said[0].filename == __file__
    assert {unknown("shop.Order", [1])} == {unknown("shop.Order", [1], whole=False)}
    assert not isinstance(Node(listen=None).setdefault("k", {"a": 1}), unknown)


@pytest.mark.parametrize(("name", "fixed"), [("key_bytes", 1_024), ("max_frame_bytes", 262_144)])
def test_the_former_limits_of_tuning_are_accepted_and_ignored(name, fixed):
    with pytest.warns(DeprecationWarning, match=f"{name}=") as said:
        tuning = Tuning(**{name: 4 * fixed}, sweep_ms=7)
    assert said[0].filename == __file__
    assert getattr(tuning, name) == fixed
    assert dataclasses.replace(tuning) == pickle.loads(pickle.dumps(tuning)) == Tuning(sweep_ms=7)  # no warning
    node = Node(listen=None, tuning=tuning, sweep_interval=1)
    node["k" * 4_000] = 1
    assert node["k" * 4_000] == 1


@pytest.fixture
def folder():
    """Short enough for the path of a socket."""
    with tempfile.TemporaryDirectory() as name:
        yield Path(name)


@unix
def test_commands_reach_a_node_through_the_socket_that_it_was_given(folder, capsys):
    path = folder / "run" / "cache.sock"
    path.parent.mkdir(mode=0o700)
    with socket.socket(socket.AF_UNIX) as killed:
        killed.bind(str(path))

    def run(*words):
        with pytest.warns(DeprecationWarning, match="--node"):
            status = main([*words, "--control", str(path)])
        said = capsys.readouterr()
        return status, said.out.strip() or said.err.strip()

    serve = [*COMMAND, "serve", "--listen", "127.0.0.1:0", "--name", "side", "--control", str(path)]
    with subprocess.Popen(serve, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout.readline().startswith("<Node ")
            assert path.stat().st_mode & 0o777 == 0o600
            assert run("set", "k", "v")[0] == 0
            assert run("get", "k") == (0, "v")
            assert json.loads(run("status", "--json")[1])["name"] == "side"
            assert run("inspect", "k")[1].startswith("'k' is here")
            assert run("top", "--count", "1")[0] == 0
            assert run("del", "k") == (0, "deleted")
            assert run("get", "k", "--cluster", "other")[0] == 1
            second = subprocess.run(serve, capture_output=True, text=True, timeout=60, check=False)
            assert (second.returncode, "in use" in second.stderr) == (2, True), second.stderr
            assert run("status")[0] == 0
        finally:
            process.terminate()
        assert "DeprecationWarning: --control" in process.communicate(timeout=60)[1]
    assert (process.returncode, path.exists()) == (0, False)
    status, said = run("status")
    assert (status, str(path) in said) == (1, True)


@unix
def test_a_file_at_the_path_of_the_socket_is_kept(folder):
    (folder / "notes").write_text("mine")
    serve = [*COMMAND, "serve", "--listen", "127.0.0.1:0", "--control", str(folder / "notes")]
    assert subprocess.run(serve, capture_output=True, timeout=60, check=False).returncode == 2
    assert (folder / "notes").read_text() == "mine"
