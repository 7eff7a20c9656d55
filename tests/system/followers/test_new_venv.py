"""The replica process follows a deploy into a new venv, and stays where it is while both venvs are in use."""

import shutil
import sys
import time
from pathlib import Path

import pytest

import crdtcache
from crdtcache.followers.installation import installation, should_move
from tests.system.followers.support import Worker, eventually, replicas_in

pytestmark = [pytest.mark.skipif(sys.platform != "linux", reason="the tests find replicas in /proc"), pytest.mark.slow]


def worker_of(host, release):
    """A worker that imports this package from the folder `release`."""
    if not release.exists():
        release.mkdir()
        (release / "crdtcache").symlink_to(Path(crdtcache.__file__).parent)
    inside = ["env", "PYTHONSAFEPATH=1", f"PYTHONPATH={release}"]
    return Worker(host, inside=inside, listen="127.0.0.1:0", one_copy_per_host="process", path=str(host / "saved"))


@pytest.mark.parametrize("event", ["the old worker ends", "the old venv is removed"])
def test_the_replica_moves_once_with_its_entries(host, tmp_path, event):
    with worker_of(host, tmp_path / "old") as old:
        assert old("cache.wait_ready(60) and bool(cache.set('session', 'Ada'))")
        [before] = replicas_in(host)
        with worker_of(host, tmp_path / "new") as new:
            assert new("cache.wait_ready(60)")
            time.sleep(4)  # longer than a replica waits before it moves
            assert replicas_in(host) == [before]
            if event == "the old worker ends":
                old.process.communicate()
            else:
                shutil.rmtree(tmp_path / "old")
            eventually(lambda: before not in replicas_in(host))
            assert new("cache.fetch('session', None, 60)") == "Ada"
            [after] = replicas_in(host)
            assert f"PYTHONPATH={tmp_path / 'new'}" in Path(f"/proc/{after}/environ").read_text()
            with worker_of(host, tmp_path / "old") as job:
                assert job("cache.wait_ready(60)")
                time.sleep(4)
                assert replicas_in(host) == [after]


def test_a_link_that_is_switched_leads_to_another_venv_but_a_removed_one_takes_no_replica(tmp_path):
    def deploy(name):
        (tmp_path / name).touch()
        current.unlink(missing_ok=True)
        current.symlink_to(tmp_path / name)
        return installation([str(current)])

    current = tmp_path / "current"
    first = deploy("first")
    second = deploy("second")
    assert not should_move(first, [first, second], [first, second])
    assert should_move(first, [second], [second])
    assert not should_move(second, [first], [first])
    (tmp_path / "second").unlink()
    assert not should_move(first, [second], [second])
