"""What an operator sees and pastes has no token, and `clear` removes what `top` shows, or says that it has not."""

import json
import socket
import urllib.request

import pytest

from crdtcache import Node, register
from crdtcache.core.spread import roll_call
from crdtcache.telemetry.usage.key_groups import group_of
from crdtcache.testing import LocalCluster
from tests.system.cli.test_control import alone, run  # noqa: F401
from tests.waiting import eventually

pytestmark = pytest.mark.skipif(not hasattr(socket, "AF_UNIX"), reason="no Unix sockets here")

TOKENS = [f"k3j2h4k5j6h7q8w9e0r1t2y3u4i5o6p{number}" for number in range(4)]
SESSIONS = [f":1:django.contrib.sessions.cache{token}" for token in TOKENS]


def test_no_overview_has_a_token(run):  # noqa: F811
    with Node(listen=None, http="127.0.0.1:0") as node:
        node.set_many({SESSIONS[0]: "x" * 300_000, ("reset", TOKENS[1]): 1, TOKENS[2].encode(): 1, ":1:price": 1})
        for key in (SESSIONS[0], SESSIONS[3], ("reset", TOKENS[1]), TOKENS[2].encode()):
            node.get(key)
        eventually(lambda: node.get(SESSIONS[0]) and SESSIONS[0] in dict(node.hot_keys()))
        commands = "top --count 1", "top --count 1 --json", "status --json", "clear django.contrib"
        shown = {command: "".join(run(*command.split())[1:]) for command in commands}
        for path in ("live", "metrics", "status", "suggestions?prefix=:1"):
            with urllib.request.urlopen(f"http://{node.status()['http']}/{path}", timeout=30) as response:
                shown[path] = response.read().decode()
        assert [name for name, text in shown.items() if TOKENS[0][:10] in text] == []
        assert "lookups: :1:django.contrib.sessions.cachek3…" in shown["top --count 1"]
        assert 'kB: ":1:django.contrib.sessions.cachek3…"' in shown["top --count 1"]
        assert json.loads(shown["suggestions?prefix=:1"]) == [":1:price"]
        assert run("keys", ":1:django")[1] == SESSIONS[0]


def test_a_conflict_has_no_token(run):  # noqa: F811
    with LocalCluster(2) as nodes:
        assert all(node.wait_ready(60, min_peers=1) for node in nodes)

        def conflict():
            for node in nodes:
                node[SESSIONS[0]] = node.name
            return any(node.conflicts() for node in nodes)

        eventually(conflict)
        answers = map(json.loads, run("top", "--count", "1", "--json")[1].splitlines())
        assert {each["key"] for answer in answers for each in answer["conflicts"]} == {SESSIONS[0][:-30] + "…"}


@pytest.mark.parametrize(
    ("prefix", "group"), [(":1:", "django.contrib.sessions"), ("shop:1:", "shop:*:django.contrib.sessions")]
)
def test_clear_names_the_flag_that_removes_the_sessions_also_evicted_ones(run, tmp_path, prefix, group):  # noqa: F811
    keys = [key.replace(":1:", prefix) for key in SESSIONS]
    with Node(listen=None, path=tmp_path, maxsize=2) as node:
        node.set_many(dict.fromkeys([*keys, f"{prefix}price:7"], 1))
        status, said, hint = run("clear", "django.contrib.sessions")
        assert (status, said.startswith("nothing matched")) == (1, True)
        assert f"4 keys of the group {group!r}, which `crdtcache clear --group " in hint
        assert [node.fetch(key) for key in keys] == [1] * 4
        assert run("clear", "--group", group) == (
            0,
            f"deleted on every node: 4 keys of the group {group!r}",
            f"confirmed by 1 of 1 nodes ({node.name})",
        )
        assert [node.fetch(key) for key in keys] == [None] * 4
        assert node.fetch(f"{prefix}price:7") == 1


def test_clear_names_the_other_cluster_that_has_the_sessions(run):  # noqa: F811
    with Node(listen=None, cluster="shop"), Node(listen=None, cluster="sessions") as sessions:
        sessions.set_many(dict.fromkeys(SESSIONS, 1))
        status, _, hint = run("clear", "--group", "django.contrib.sessions", "--cluster", "shop")
        assert (status, hint.splitlines()[-1]) == (1, "cluster 'sessions' has such keys: add --cluster sessions")
        assert len(sessions) == len(SESSIONS)


def test_a_group_is_one_row_of_top(run):  # noqa: F811
    with Node(listen=None) as node:
        node.set_many(dict.fromkeys(["audit:1", "audit_2", "audit_3", "audit:trail:4", "audit_log_5", "auditor:6"], 1))
        node.incr("audit_7")
        status, said, hint = run("clear", "audit")
        assert (status, said) == (0, "deleted on every node: all keys of 'audit', of which 2 were here")
        assert (
            hint.splitlines()[-1]
            == "still stored: 3 keys of the group 'audit', which `crdtcache clear --group audit` deletes"
        )
        node["audit:trail:4"] = 1
        assert json.loads(run("clear", "--group", "audit", "--json")[1]) == {"cleared": 3}
        assert sorted(node) == ["audit:trail:4", "audit_log_5", "auditor:6"]
        assert run("clear", "--group", "trail")[0] == 1
        assert run("clear", "--group", "(other)")[0] == 2
        assert len(node) == 3


def test_names_after_a_prefix_and_a_cached_function_are_groups(run):  # noqa: F811
    with Node(listen=None) as node:
        node.set_many({f"cart:{first}a{last}:items": 1 for first in "lmnrst" for last in "lmnrst"})
        node.cached()(abs)(-1)
        [function] = [line.split()[0] for line in run("top", "--count", "1")[1].splitlines() if "abs()" in line]
        assert run("clear", "--group", "cart")[0] == run("clear", "--group", function)[0] == 0
        assert not list(node)


def test_an_empty_namespace_is_no_failure_and_an_evicted_one_is_not_empty(run, tmp_path):  # noqa: F811
    with Node(listen=None, path=tmp_path, maxsize=1) as node:
        node["menu:1"] = node["page_count_1"] = 1
        assert run("clear", "page")[:2] == (
            0,
            f"nothing matched: no key of cluster {node.cluster!r} on this host begins with 'page:'",
        )
        assert run("clear", "menu")[1].endswith("of which 1 were here")


def test_get_says_that_a_value_is_here_but_cannot_be_read(run):  # noqa: F811
    class Book:
        pass

    register(Book, name="overviews.Book", encode=lambda _: "Tea", decode=int)
    with Node(listen=None) as node:
        node["book:1"] = Book()
        status, _, said = run("get", "book:1")
        assert (status, said.startswith("'book:1' is here but cannot be read (")) == (1, True)
        assert json.loads(run("get", "book:1", "--json")[1]) == {"found": False, "value": None, "unreadable": True}
        assert run("get", "book:2")[2] == "'book:2' is not here; `crdtcache inspect` says why"


def test_nodes_does_not_advise_itself(run):  # noqa: F811
    assert "`crdtcache nodes`" not in run("nodes")[2]
    assert "`crdtcache nodes` lists" in run("status", "--node", "web")[2]


def test_top_counts_the_keys_of_roll_calls_and_refreshes_as_internal():
    assert {group_of(key).name for key in (roll_call.KEY, ("__renewal__", b"digest"))} == {"(internal)"}
