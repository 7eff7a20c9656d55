"""A migration drops no evicted value on a disk that has no room for a second copy of them."""

import os
import shutil
from pathlib import Path

import pytest

from crdtcache import Node
from crdtcache.timeouts import TIMEOUTS
from tests.compat.conftest import unpacked
from tests.compat.many_evicted import VALUES
from tests.compat.release import output
from tests.system.storage.test_full_disk import small_disk  # noqa: F401 - a fixture
from tests.waiting import eventually

pytestmark = pytest.mark.parametrize("small_disk", [150], indirect=True)


@pytest.fixture
def left_by(small_disk, tmp_path_factory):  # noqa: F811
    """Makes the folder of a release, beside a file `other` that leaves 9 MB of the disk free."""

    def make(release):
        folder = small_disk / "cache"
        output(unpacked(release, tmp_path_factory), "many_evicted", folder)
        (small_disk / "other").write_bytes(bytes(shutil.disk_usage(folder).free - 9_000_000))
        return folder

    return make


def lost(node):
    return [key for key, value in VALUES.items() if node.fetch(key, timeout=30) != value]


def test_the_old_file_gives_back_the_room_of_moved_values(left_by):
    folder = left_by("0.7.0")
    with Node(listen=None, path=folder, maxsize=20) as node:
        eventually(lambda: not (folder / "evicted.db").exists())
        assert lost(node) == []


def test_a_file_that_cannot_shrink_waits_for_room(left_by, monkeypatch):
    monkeypatch.setattr(TIMEOUTS, "values_retry_s", 0.5)
    folder = left_by("0.2.0")
    with Node(listen=None, path=folder, maxsize=20, durability="safe") as node:
        eventually(lambda: any("no room to move" in text for text in node.status()["conditions"]))
        node["saved"] = "while the disk is full"
        eventually(lambda: b"while the disk is full" in b"".join(map(Path.read_bytes, folder.glob("cache.db*"))))
        for number in range(10):  # these saves need the room that half a migration would have taken
            node[f"new {number}"] = bytes(100_000)
        assert lost(node) == []
        node["saved"] = "after all values were read and evicted again"
        assert (folder / "evicted.db").exists()
        other = folder.with_name("other")
        os.truncate(other, other.stat().st_size - 18_000_000)  # room for one copy of the values, but not for two
        eventually(lambda: not (folder / "evicted.db").exists())
        assert lost(node) == []
