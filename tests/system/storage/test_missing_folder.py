"""A node makes its folder again, also if another error came first."""

import shutil

import pytest

from crdtcache import Node
from crdtcache.timeouts import TIMEOUTS
from tests.waiting import eventually


@pytest.mark.slow
def test_saving_goes_on_after_a_file_stood_in_the_place_of_the_folder(tmp_path, monkeypatch):
    monkeypatch.setattr(TIMEOUTS, "log_retry_s", 0.1)
    link, file = tmp_path / "link", tmp_path / "file"
    (tmp_path / "volume").mkdir()
    link.symlink_to(tmp_path / "volume")
    file.touch()
    with Node(path=link / "cache", listen=None, control=False) as node:
        eventually(lambda: node.set("session", "Ada") and node.status()["disk"] == "saving")
        (tmp_path / "next").symlink_to(file)
        (tmp_path / "next").replace(link)  # in one step, so the node never sees the folder as removed
        eventually(lambda: node.set("session", "Ada") and node.status()["disk"] == "failing")
        link.unlink()
        shutil.rmtree(tmp_path / "volume")
        eventually(lambda: node.set("session", "Ada") and node.status()["disk"] == "saving")
    with Node(path=link / "cache", listen=None, control=False) as node:
        assert node.fetch("session", None, 60) == "Ada"
