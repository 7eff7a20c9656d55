"""The command ends tags, and tells what other regions have."""

import json
import tempfile
from dataclasses import dataclass

import pytest

from crdtcache import Node
from crdtcache.cli import commands
from crdtcache.network.control_client import nodes
from crdtcache.testing import LocalCluster
from tests.ports import free_port
from tests.waiting import eventually


@pytest.fixture(autouse=True)
def alone(monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", tempfile.mkdtemp())


@pytest.fixture
def run(capsys):
    def run(*words):
        status = commands.main(words)
        said = capsys.readouterr()
        return status, said.out.strip(), said.err.strip()

    return run


@pytest.fixture
def desk():
    with Node(listen="127.0.0.1:0") as node:
        eventually(nodes)
        node.set("title:7", "old", tags=["tenant:1"])
        node.set(":1:title:8", "old", tags=[":1:queue:4"])
        yield node


def test_invalidate_ends_the_values_of_a_tag(run, desk):
    assert run("invalidate", "tenant:1")[:2] == (0, "invalidated on every node")
    assert "title:7" not in desk
    assert ":1:title:8" in desk


@pytest.mark.parametrize(
    ("words", "advice"),
    [
        (("del", "tenant:1"), "`crdtcache invalidate tenant:1`"),
        (("clear", "tenant:1"), "`crdtcache invalidate tenant:1`"),
        (("del", "queue:4"), "`crdtcache invalidate :1:queue:4`"),
        (("clear", "queue"), "`crdtcache invalidate :1:queue:4`"),
        (("invalidate", "queue:4"), "`crdtcache invalidate :1:queue:4`"),
        (("invalidate", "title:7"), "`crdtcache del title:7`"),
    ],
)
def test_a_command_that_changes_nothing_fails_and_names_the_right_one(run, desk, words, advice):
    status, out, err = run(*words)
    assert status == 1
    assert out.startswith("nothing ")
    assert advice in err
    assert desk["title:7"] == desk[":1:title:8"] == "old"


def test_clear_says_that_it_has_ended_the_tags_of_a_namespace(run, desk):
    assert run("clear", "tenant")[:2] == (0, "deleted on every node: the values with a tag that begins with 'tenant:'")
    assert "title:7" not in desk


def test_an_empty_tag_is_refused(run, desk):
    status, _, err = run("invalidate", "")
    assert status == 2
    assert "a tag is text and not empty" in err


def regions_of(run, key, node):
    return json.loads(run("inspect", key, "--node", node.name, "--json")[1])["regions"]


@pytest.mark.parametrize("shares", [False, True], ids=["replica", "worker"])
def test_inspect_shows_the_version_of_each_region(run, shares):
    with LocalCluster(4, regions=["eu", "us"], one_copy_per_host=shares) as cluster:
        assert all(node.wait_ready(60) for node in cluster)
        _, us, eu, _ = cluster
        version = us.set("plan", "gold")
        assert cluster.converged()
        assert "has the same version: written" in regions_of(run, "plan", eu)["us"]
        assert str(version) in run("inspect", "plan", "--node", eu.name)[1].partition("\nin us: ")[2]
        assert regions_of(run, "other", eu)["us"].endswith("knows nothing of it")
        us.set(":1:price", 3, tags=["shop:1"])
        assert cluster.converged()
        for name, stored in ("price", ":1:price"), ("shop:1", "__tag__:shop:1"):
            said = regions_of(run, name, eu)["us"]
            assert "has the same version: written" in said
            assert said.endswith(f"(under {stored!r})")
        del eu["plan"]
        assert cluster.converged()
        assert "has the same version, without a value" in regions_of(run, "plan", eu)["us"]


def test_inspect_shows_a_region_that_is_cut_off_and_no_regional_value(run):
    with LocalCluster(2, regions=["eu", "us"]) as cluster:
        assert all(node.wait_ready(60) for node in cluster)
        eu, us = cluster
        us.namespace("person", regional=True)["7"] = "a secret"
        assert cluster.converged()
        said = run("inspect", "person:7", "--node", eu.name)[1]
        assert "in us: us-1 has a version of its own" in said
        assert "a secret" not in said
        cluster.cut("eu", "us")
        assert regions_of(run, "person:7", eu) == {"us": "does not answer"}


@dataclass
class Ticket:
    title: str


def test_a_replica_process_does_not_judge_classes_and_looking_counts_nothing(run, monkeypatch, caplog):
    monkeypatch.setenv("TMPDIR", tempfile.gettempdir())
    with Node(peers=[f"127.0.0.1:{free_port()}"], listen="127.0.0.1:0", one_copy_per_host="process") as worker:

        @worker.cached(key="ticket:{number}")
        def ticket(number) -> Ticket:
            return Ticket("printer")

        ticket(7)
        eventually(lambda: run("inspect", "ticket:7")[1].startswith("2 of 2 nodes here have it"))
        assert "cannot be read" not in run("inspect", "ticket:7")[1]
        assert run("get", "ticket:7")[:2] == (0, "Ticket(title='printer')")
        statuses = map(json.loads, run("status", "--json")[1].splitlines())
        assert [status["stats"]["unreadable"] for status in statuses] == [0, 0]
    assert "cannot be read" not in caplog.text
