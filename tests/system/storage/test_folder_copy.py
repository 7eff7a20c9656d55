"""A joiner with an empty folder starts from the files of a neighbour, with real sockets and files."""

import logging
import threading
from contextlib import ExitStack

import pytest
import trio

from crdtcache import Node
from crdtcache.contrib.sessions import Sessions
from crdtcache.node import assembly_of
from crdtcache.runtime.folder_copy import giver as giving
from crdtcache.storage.saving import snapshots
from crdtcache.storage.saving.incoming_copy import IncomingCopy
from crdtcache.timeouts import TIMEOUTS
from tests.waiting import eventually

ROWS = {f"row:{number}": b"%05d" % number * (100 if number % 100 else 20_000) for number in range(600)}
COPIED = "starts from a copy of this folder"


@pytest.fixture
def start(tmp_path, monkeypatch, caplog):
    """Starts a node with a folder of its name. Even a small folder is copied."""
    monkeypatch.setattr(snapshots, "_LEAST_BYTES", 0)
    caplog.set_level(logging.DEBUG, "crdtcache")

    def start(name, *seeds, **settings):
        peers = [each if isinstance(each, str) else address_of(each) for each in seeds]
        settings = {"listen": "127.0.0.1:0", "path": tmp_path / name, "maxsize": 200, "control": False} | settings
        return stack.enter_context(Node(peers, name=name, **settings))

    with ExitStack() as stack:
        yield start


@pytest.fixture
def giver(start):
    node = start("giver")
    node.set_many(ROWS)
    eventually(lambda: node.status()["disk"] == "saving")
    return node


def address_of(node):
    return node.status()["address"]


def lacking(node, rows=ROWS):
    return [key for key, value in rows.items() if node.fetch(key) != value]


def after_copy(monkeypatch, action):
    """Call `action` when the joiner has the files, and has not read them yet."""
    move = IncomingCopy.move_into_place

    def move_and_act(copy):
        move(copy)
        action()

    monkeypatch.setattr(IncomingCopy, "move_into_place", move_and_act)


def crash(node):
    """End the connections of `node` without a handover."""
    assembly_of(node).roles.replica.handover.step = lambda _: True
    node.close(0)


@pytest.mark.parametrize("secret", [None, pytest.param("a secret of this test " * 3, marks=pytest.mark.sampled)])
def test_a_joiner_gets_the_files_and_then_the_later_changes(start, monkeypatch, caplog, tmp_path, secret):
    giver = start("giver", secret=secret)
    idle, ended = Sessions(giver).log_in("Ada"), Sessions(giver).log_in("Bob")
    giver.set_many(ROWS)
    giver.incr("visits", 5)

    def change():
        Sessions(giver).log_out(ended)
        giver.delete("row:1")
        giver.set("row:2", b"new")
        giver.incr("visits")

    after_copy(monkeypatch, change)
    joiner = start("joiner", giver, secret=secret)
    assert joiner.wait_ready(60)
    assert COPIED in caplog.text
    assert [(peer.name, peer.standing) for peer in joiner.peers] == [("giver", "alive")]
    assert joiner.status()["conditions"] == []
    assert assembly_of(joiner).roles.replica.members.former_folder_owner != assembly_of(giver).roles.replica.origin
    giver.close(60)
    joiner.close(60)
    assert sorted(each.name for each in (tmp_path / "joiner").iterdir()) == ["cache.db", "lock", "values"]
    alone = start("joiner", listen=None)
    assert lacking(alone, ROWS | {"row:1": None, "row:2": b"new", "visits": 6}) == []
    assert (Sessions(alone).get(idle), Sessions(alone).get(ended)) == ({"user": "Ada"}, None)


def test_a_copy_makes_nobody_distrust_the_cached_values(start, giver):
    joiner = start("joiner", giver)
    assert joiner.wait_ready(60)
    assert [assembly_of(each).roles.replica._state.untrusted.periods for each in (giver, joiner)] == [(), ()]


@pytest.mark.parametrize(
    "settings",
    [
        {"region": "asia"},
        {"maxsize": 199},
        pytest.param({"max_bytes": 30_000_000}, marks=pytest.mark.sampled),
        pytest.param({"max_disk_bytes": 50_000_000}, marks=pytest.mark.sampled),
        pytest.param({"max_value_bytes": 200_000}, marks=pytest.mark.sampled),
        pytest.param({"max_disk_bytes": 0}, marks=pytest.mark.sampled),
    ],
    ids=str,
)
def test_a_joiner_of_another_region_or_with_less_room_gets_its_entries_over_a_link(start, giver, caplog, settings):
    joiner = start("joiner", giver, **settings)
    assert joiner.wait_ready(60)
    assert COPIED not in caplog.text
    assert joiner.fetch("row:599") == ROWS["row:599"]


def test_the_giver_itself_refuses_another_region(start, giver):
    own = assembly_of(giver).roles.replica.links.hello(assembly_of(giver).state.clock.reading())
    objection = giving.Giver(assembly_of(giver).roles.replica, None, None)._objection
    request = giving.CopyRequest(1 << 40, 1 << 40, 1 << 40)
    assert objection(own, own, request, 1) == ""
    assert objection(own, own._replace(region="asia"), request, 1) == "it is in another region"


def test_a_folder_that_has_come_from_another_region_is_not_copied(start, caplog):
    former = start("moved", region="eu")
    former.cached(ttl=600, regional=True)(lambda: b"private" * 20)()
    former.close(60)
    joiner = start("joiner", start("moved", region="us"), region="us")
    assert joiner.wait_ready(60)
    assert "it has the values of another region" in caplog.text
    assert COPIED not in caplog.text


def damage_the_change_log(chunks):
    return (each._replace(data=each.data.replace(b"row:", b"wor:")) if not each.file else each for each in chunks)


def break_off(chunks):
    yield next(chunks)
    raise OSError("the disk has failed")


@pytest.mark.parametrize("fault", [damage_the_change_log, break_off])
def test_after_a_broken_copy_the_entries_come_over_a_link(start, giver, monkeypatch, caplog, tmp_path, fault):
    chunks = snapshots.Snapshot.chunks
    monkeypatch.setattr(snapshots.Snapshot, "chunks", lambda snapshot: fault(chunks(snapshot)))
    joiner = start("joiner", giver)
    assert joiner.wait_ready(60)
    assert "the copy from giver has failed" in caplog.text
    assert not list(tmp_path.glob("*/.copy-*"))
    giver.close(60)
    assert lacking(joiner) == []


def test_a_silent_giver_is_given_up(start, giver, monkeypatch, caplog):
    async def stall(link, snapshot):
        await link.send([giving.encode(giving.CopyOffer(snapshot.size))])
        await link.receive()
        await trio.sleep_forever()

    monkeypatch.setattr(giving, "_send", stall)
    monkeypatch.setattr(TIMEOUTS, "silent_copy_s", 1.0)
    joiner = start("joiner", giver)
    assert joiner.wait_ready(60)
    assert "no progress for 1 s" in caplog.text
    assert lacking(joiner) == []


def test_a_giver_that_closes_waits_for_the_joiner(start, giver, monkeypatch):
    closing = threading.Thread(target=giver.close, args=(60,))

    def close():
        giver.delete("row:1")
        closing.start()
        closing.join(0.5)

    after_copy(monkeypatch, close)
    joiner = start("joiner", giver)
    closing.join()
    assert joiner.wait_ready(60)
    assert lacking(joiner, ROWS | {"row:1": None}) == []


def test_a_joiner_that_loses_its_only_member_forgets_the_copy_and_deletes_nothing(start, giver, monkeypatch):
    def delete_and_crash():
        giver.delete("row:599")
        crash(giver)

    after_copy(monkeypatch, delete_and_crash)
    joiner = start("joiner", giver)
    assert joiner.wait_ready(60)
    assert (joiner.fetch("row:599"), len(joiner)) == (None, 0)
    returned = start("giver", joiner)
    assert returned.wait_ready(60)
    eventually(lambda: joiner.repair().ok and joiner.fetch("row:0"))
    assert lacking(returned, ROWS | {"row:599": None}) == lacking(joiner, ROWS | {"row:599": None}) == []
