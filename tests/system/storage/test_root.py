"""A command that root runs leaves the folder of `path=` to the user of the service."""

import os
import subprocess
import sys

import pytest

from crdtcache import Node
from crdtcache.process.platforms import is_root

pytestmark = pytest.mark.skipif(not is_root(), reason="only root can give files away")

SERVICE = 40_001


@pytest.mark.parametrize("below", ["", "state/cache"])
def test_all_new_files_belong_to_the_service_even_without_a_close(tmp_path, below):
    os.chown(tmp_path, SERVICE, SERVICE)
    program = (
        "import sys, crdtcache\n"
        "crdtcache.Node(path=sys.argv[1], listen=None, maxsize=2).start().set_many(dict.fromkeys(range(50), 'x' * 99))"
    )
    subprocess.run([sys.executable, "-c", program, tmp_path / below], check=True)
    assert (tmp_path / below / "cache.db").exists()
    assert {each.stat().st_uid for each in tmp_path.rglob("*")} == {SERVICE}


def test_other_files_of_root_are_not_given_away(tmp_path):
    folder, system = tmp_path / "cache", tmp_path / "system"
    for each in folder, system:
        each.mkdir()
        (each / "private").touch()
    os.chown(folder, SERVICE, SERVICE)
    with Node(path=folder, listen=None):
        (folder / "soft").symlink_to(system)
        (folder / "hard").hardlink_to(system / "private")
    assert (folder / "cache.db").stat().st_uid == SERVICE
    assert {each.stat().st_uid for each in (folder / "private", system, system / "private")} == {0}
