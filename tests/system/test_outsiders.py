"""A process that is outside its cluster does not succeed with a change that reaches nobody."""

import os
import subprocess
import sys

import pytest

from crdtcache import JoinRefused, NoAnswer, Node, StateError
from crdtcache.contrib.sessions import Sessions
from crdtcache.testing import LocalCluster
from tests.ports import free_port
from tests.waiting import eventually

REMOVALS = {
    "delete": lambda cache: cache.delete("a"),
    "delete_many": lambda cache: cache.delete_many(["a"]),
    "expire": lambda cache: cache.expire("a", 0),
    "tags": lambda cache: cache.invalidate_tags("prices"),
    "namespace": lambda cache: cache.namespace("user").clear(),
}


def assert_is_outside(cache, reason):
    cache["role"] = "admin"
    assert cache.get("role") is None
    with pytest.raises(NoAnswer, match=reason):
        Sessions(cache).get("token")
    for remove in (*REMOVALS.values(), lambda cache: cache.add("code", True)):
        with pytest.raises(StateError, match=reason):
            remove(cache)
    assert cache.cached(key="double:{number}")(lambda number: 2 * number)(4) == 8


def job(code, **variables):
    command = [sys.executable, "-c", f"import crdtcache, os\nfrom crdtcache import Node\n{code}"]
    return subprocess.run(command, env=os.environ | variables, capture_output=True, text=True, timeout=120, check=False)


def test_a_closed_node_removes_nothing_until_it_has_joined_again():
    with LocalCluster(2) as (cache, _):
        cache.close()
        assert_is_outside(cache, "closed")
        assert not cache.start().delete("a")


def test_a_closed_node_without_peers_goes_on():
    with Node(listen=None) as cache:
        cache["a"] = 1
    assert cache.delete("a")


@pytest.mark.parametrize("role", [{"listen": None}, {"follow": True}])
def test_a_refused_node_serves_and_removes_nothing(role):
    with (
        Node(cluster="shop", listen="127.0.0.1:0") as shop,
        Node([shop.status()["address"]], cluster="blog", close_timeout=1, **role) as blog,
    ):
        with pytest.raises(JoinRefused):
            blog.wait_ready(60)
        assert_is_outside(blog, "another cluster")
        with pytest.raises(StateError, match="another cluster"), blog.lock("report"):
            pass


@pytest.mark.parametrize("role", [{"listen": None}, {"follow": True}])
def test_silence_makes_no_removal_raise(role):
    cache = Node([f"127.0.0.1:{free_port()}"], **role).start()
    cache.clear()
    cache.close(0.1)


@pytest.mark.slow
def test_a_job_without_the_url_fails_only_beside_production():
    url = f"crdtcache://127.0.0.1:{free_port()}/shop?one_copy_per_host=false"
    with Node.from_url(url, listen="127.0.0.1:0", close_timeout=1):
        assert job("crdtcache.connect().delete('a')").returncode == 0
    with Node.from_url(f"{url}&preset=production"):
        assert "the production cluster" in job("crdtcache.connect().delete('a')").stderr
        assert "the production cluster" in job("Node().start().delete('a')").stderr
        assert job("crdtcache.connect().get('a'), Node(listen=None).start().delete('a')").returncode == 0


@pytest.mark.slow
@pytest.mark.parametrize("role", ["follow=True", "listen=None"])
@pytest.mark.parametrize(
    ("code", "status"),
    [
        ("cache.start().invalidate_tags('prices')", 120),
        ("cache.start().set('a', 1), cache.close()", 120),
        ("cache.start().set('a', 1), os._exit(0)", 120),
        ("cache.start().cached(key='a')(lambda: 1)()", 0),
    ],
)
def test_the_status_tells_whether_changes_have_reached_nobody(role, code, status, tmp_path):
    report = tmp_path / "report"
    made = f"cache = Node(['127.0.0.1:{free_port()}'], {role}, close_timeout=0.5)"
    done = job(f"report = open('{report}', 'w', buffering=1)\nreport.write('done')\n{made}\n{code}")
    assert (done.returncode, "exits with an error" in done.stderr) == (status, bool(status)), done.stderr
    assert report.read_text() == "done" or "_exit" in code


@pytest.mark.slow
def test_a_disk_has_the_changes_that_no_peer_has_got(tmp_path):
    peers = [f"127.0.0.1:{free_port()}"]
    assert job(f"Node({peers}, listen=None, path='{tmp_path}').start().delete('a')").returncode == 0
    assert job(f"Node({peers}, listen=None).delete('a')").returncode == 120


@pytest.mark.slow
@pytest.mark.parametrize(
    ("code", "status"),
    [
        ("assert cache.get_or_set('a', int) == 0", 0),
        ("assert cache.setdefault('a', 1) == 1 == cache['a']", 0),
        ("with cache.lock('report', 60): pass", 0),
        ("with cache.lock('report', 60): cache.delete('a')", 120),
        ("assert cache.add('code', 'used', 60)", 120),
        ("cache.cached(key='a')(lambda: 1).refresh()", 120),
    ],
)
def test_loads_and_locks_fail_no_job(code, status):
    made = f"cache = Node(['127.0.0.1:{free_port()}'], listen=None, join_timeout=0.2, close_timeout=0.2).start()"
    done = job(f"{made}\ncache.wait_ready(60)\n{code}\nprint('done')")
    assert (done.returncode, done.stdout) == (status, "done\n"), done.stderr


@pytest.mark.slow
@pytest.mark.parametrize(("secret", "status"), [("", 0), (f":{'0123456789abcdef' * 2}@", 120)])
def test_a_lone_script_on_a_laptop_may_write(secret, status):
    url = f"crdtcache://{secret}localhost:{free_port()}/shop?close_timeout=0.2"
    done = job(f"crdtcache.connect('{url}').set('a', 1)")
    assert done.returncode == status, done.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("code", "has_disk", "status"),
    [
        ("cache.delete('a')", False, 120),
        ("cache.wait_ready(60), cache.add('code', 'used', 60)", False, 120),
        ("cache.delete('a')", True, 0),
        ("cache.cached(key='a')(lambda: 1)()", False, 0),
    ],
)
def test_the_replica_that_a_job_has_started_counts_only_with_a_disk(code, has_disk, status, tmp_path):
    path = str(tmp_path) if has_disk else None
    options = f"listen=None, one_copy_per_host='process', path={path!r}, join_timeout=0.2, close_timeout=60"
    done = job(f"cache = Node(['127.0.0.1:{free_port()}'], {options}).start()\n{code}")
    assert (done.returncode, "exits with an error" in done.stderr) == (status, bool(status)), done.stderr


@pytest.mark.slow
def test_the_only_host_of_a_cluster_needs_no_disk():
    url = f"crdtcache://127.0.0.1:{free_port()}/shop?preset=production"
    done = job(f"crdtcache.connect('{url}').delete('a')")
    assert done.returncode == 0, done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("role", ["listen=None", "listen='127.0.0.1:0', one_copy_per_host='process'", "follow=True"])
def test_nobody_keeps_an_old_value_after_all_peers_have_left(role):
    done = job(f"""
from tests.waiting import eventually
peer = Node(listen='127.0.0.1:0', control=False, name='peer').start()
cache = Node([peer.status()['address']], {role}, close_timeout=60).start()
assert cache.wait_ready(60)
cache['a'] = 1
eventually(lambda: 'a' in peer)
peer.close()
eventually(lambda: {"follow" in role} or not any(each.connected for each in cache.peers if each.name == 'peer'))
cache.delete('b')
""")
    assert done.returncode == 0, done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("role", ["listen=None", "follow=True"])
def test_a_peer_that_was_killed_has_not_left(role):
    address = f"127.0.0.1:{free_port()}"
    done = job(f"""
import subprocess, sys
from tests.waiting import eventually
code = "import crdtcache; crdtcache.Node(listen='{address}', control=False).start(); print(flush=True); input()"
peer = subprocess.Popen([sys.executable, '-c', code], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
peer.stdout.readline()
cache = Node(['{address}'], {role}, close_timeout=0.5).start()
assert cache.wait_ready(60)
peer.kill(), peer.wait()
eventually(lambda: {"follow" in role} or not any(each.connected for each in cache.peers))
cache.delete('a')
""")
    assert (done.returncode, "first deploy" in done.stderr) == (120, False), done.stderr


@pytest.mark.slow
@pytest.mark.parametrize(("imported", "status"), [("pytest", 120), ("crdtcache.contrib.pytest", 0)])
def test_an_import_of_pytest_makes_no_test_run(imported, status):
    done = job(f"import {imported}\nNode(['127.0.0.1:{free_port()}'], follow=True).start().delete('a')")
    assert (done.returncode, "first deploy" in done.stderr) == (status, bool(status)), done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("role", ["listen=None", "follow=True"])
@pytest.mark.parametrize("last", ["delete('last')", "invalidate_tags('prices')"])
def test_a_removal_outlives_a_kill_right_after_it(role, last):
    with Node(listen="127.0.0.1:0", control=False) as service:
        service.set_many(dict.fromkeys(range(100), 1))
        service.set("last", 1, tags=["prices"])
        done = job(f"""
from crdtcache.timeouts import TIMEOUTS
TIMEOUTS.first_link_s = TIMEOUTS.shared_frame_s = 60
cache = Node(['{service.status()["address"]}'], {role}).start()
for key in range(100):
    cache.delete(key)
cache.{last}
os.kill(os.getpid(), 9)
""")
        assert done.returncode == -9, done.stderr
        eventually(lambda: not any(key in service for key in [*range(100), "last"]))


@pytest.mark.slow
@pytest.mark.parametrize("role", ["listen=None", "follow=True"])
def test_a_removal_behind_a_bulk_write_has_left_its_process(role):
    with Node(listen="127.0.0.1:0", control=False) as service:
        service["last"] = 1
        code = f"""
import os, signal
from crdtcache import Node
from crdtcache.timeouts import TIMEOUTS
TIMEOUTS.first_link_s, TIMEOUTS.backlog_s = 0, 60
cache = Node(['{service.status()["address"]}'], {role})
assert cache.wait_ready(60)
cache.set_many({{key: os.urandom(2_000) for key in range(1_000)}})
cache.delete('last')
os.kill(os.getpid(), signal.SIGSTOP)  # a kill may reset the connection, which drops a backlog in the kernel
"""
        with subprocess.Popen([sys.executable, "-c", code]) as stopped:
            try:
                eventually(lambda: "last" not in service)
            finally:
                stopped.kill()
