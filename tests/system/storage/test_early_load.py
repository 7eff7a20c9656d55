"""Early load (S2): the next replica of a host starts from the folder, while the former one still saves there."""

from contextlib import ExitStack

import pytest

from crdtcache import Node
from crdtcache.node import assembly_of
from crdtcache.storage.saving import early_load
from crdtcache.storage.saving.thread import Saver
from tests.waiting import eventually

ROWS = {f"row:{number}": b"%05d" % number * 100 for number in range(600)}
CHANGED = ROWS | {"row:1": None, "row:599": None, "row:598": b"new"}


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def former(tmp_path, stack):
    node = stack.enter_context(Node(listen="127.0.0.1:0", path=tmp_path, maxsize=200, control=False))
    node.set_many(ROWS)
    assembly_of(node).roles.disk.wait()
    return node


@pytest.fixture
def succeed(former, tmp_path, stack, monkeypatch):
    """Starts a successor as a replica process does. `meanwhile` is called right after its early load."""

    def succeed(meanwhile):
        load_early = Saver._load_early
        monkeypatch.setattr(Saver, "_load_early", lambda saver: (load_early(saver), meanwhile()))
        node = Node([former.status()["address"]], listen="127.0.0.1:0", path=tmp_path, maxsize=200, control=False)
        disk = assembly_of(node).roles.disk
        disk.inherits = disk.loads_early = True
        return stack.enter_context(node)

    return succeed


def change(node):
    node.delete_many(["row:1", "row:599"])
    node.set("row:598", b"new")


def lacking(node):
    return [key for key, value in CHANGED.items() if node.fetch(key) != value]


def test_only_the_latest_changes_cross_the_link_and_the_folder_ends_up_whole(former, succeed, tmp_path):
    successor = succeed(lambda: change(former))
    assert successor.wait_ready(60)
    assert (successor.get("row:597"), successor.get("row:599")) == (ROWS["row:597"], None)
    assert sum(each.received for each in assembly_of(successor).lifecycle.driver.traffic.values()) < 10_000
    assert [peer.standing for peer in successor.peers] == ["alive"]
    successor.set("later", 1)
    former.close(60)
    eventually(lambda: successor.status()["disk"] == "saving")
    assert lacking(successor) == []
    successor.close(60)
    with Node(listen=None, path=tmp_path, maxsize=200) as again:
        assert (lacking(again), again.fetch("later")) == ([], 1)
    assert not list(tmp_path.glob(".copy-*"))


def test_if_the_former_replica_has_ended_meanwhile_the_start_reads_its_last_changes(former, succeed):
    successor = succeed(lambda: (change(former), former.close(60)))
    assert successor.get("row:599") is None
    assert lacking(successor) == []


def test_if_the_folder_cannot_be_read_early_the_entries_come_over_a_link(former, succeed, monkeypatch):
    def fail(*_):
        raise OSError("no room for the copy")

    monkeypatch.setattr(early_load, "copy_entries", fail)
    successor = succeed(lambda: change(former))
    assert successor.wait_ready(60)
    assert lacking(successor) == []
