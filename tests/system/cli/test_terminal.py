"""Keys and values of visitors reach an operator's terminal as text: no escape sequence, and no line of their own."""

import json
import logging
import os
import select
import subprocess
import sys
import tempfile
import time

import pytest

from crdtcache import Node
from crdtcache.cli import commands, serve

pty = pytest.importorskip("pty")

HOSTILE = "a\x1b]0;title\x07\x9b2J\x7f\u202e\r\nforged"
SHOWN = r'"a\u001b]0;title\u0007\u009b2J\u007f\u202e\r\nforged"'


@pytest.fixture
def node(monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", tempfile.mkdtemp())  # that of pytest can be too long for a socket
    with Node(listen=None) as node:
        node[HOSTILE] = node["page"] = HOSTILE
        yield node


def on_a_terminal(node, *words):
    """The output of a command up to its first line with the end of `HOSTILE`."""
    ours, theirs = pty.openpty()
    environment = {**os.environ, "TMPDIR": tempfile.gettempdir()}
    command = subprocess.Popen([sys.executable, "-m", "crdtcache", *words], stdout=theirs, env=environment)
    shown, end = b"", time.monotonic() + 60
    try:
        while b"\n" not in shown.partition(b"forged")[2]:
            assert time.monotonic() < end, shown
            node[HOSTILE] = HOSTILE
            for _ in range(300):
                node.get(HOSTILE)
            if select.select([ours], [], [], 0.05)[0]:
                shown += os.read(ours, 65_536)
    finally:
        command.kill()
        command.wait()
        os.close(ours)
        os.close(theirs)
    return shown.rpartition(b"\n")[0].decode().replace("\x1b[H\x1b[2J", "")


@pytest.mark.parametrize("words", [("keys",), ("get", "page"), ("watch",), ("top", "--every", "0.1")], ids=str)
def test_a_command_shows_control_characters_as_escapes(node, words):
    shown = on_a_terminal(node, *words)
    assert SHOWN in shown
    assert all(line.isprintable() for line in shown.removesuffix("\r").split("\r\n"))


def test_the_shown_key_finds_the_entry_and_a_pipe_gets_the_value_itself(node, capsys):
    assert commands.main(["keys", "a"]) == 0
    assert capsys.readouterr().out == SHOWN + "\n"
    assert commands.main(["get", "--json-key", SHOWN]) == 0
    assert capsys.readouterr().out == HOSTILE + "\n"
    assert commands.main(["get", "--json", "page"]) == 0
    assert json.loads(capsys.readouterr().out)["value"] == HOSTILE


def test_letters_of_all_scripts_stay_as_they_are(node, capsys):
    key = "k:東京 \u0645\u06cc\u200c\u0631\u0648\u0645 👩\u200d💻\u00a0C:\\new"
    node[key] = 1
    assert commands.main(["keys", "k:"]) == 0
    assert capsys.readouterr().out == key + "\n"


def test_a_message_in_the_log_of_serve_is_one_line():
    record = logging.makeLogRecord({"msg": "%s was refused", "args": (HOSTILE,)})
    assert serve.HarmlessFormatter().format(record) == SHOWN[1:-1] + " was refused"
