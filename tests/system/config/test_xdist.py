"""pytest-xdist: each test process of one run has a cache of its own, whatever port the service names."""

import os
import subprocess
import sys

import pytest

SERVICE = """
import sys, time
from crdtcache import Node

cache = Node({peers}).start()
assert cache.wait_ready(20)
print("up", flush=True)
sys.stdin.readline()                       # the others have started, too
for test in range(20):
    cache.clear()
    cache["basket"] = test
    time.sleep(0.01)
    assert cache.get("basket") == test
cache["of"] = {name!r}
print(sorted(cache.items()), flush=True)
sys.stdin.readline()
cache.close()
"""


@pytest.mark.parametrize("peers", ["['localhost']", "['127.0.0.1:27412'], listen='127.0.0.1:27412'"])
@pytest.mark.slow
def test_two_workers_do_not_clear_each_others_cache(peers):
    workers = []
    for name in ("gw0", "gw1"):
        command = [sys.executable, "-c", SERVICE.format(peers=peers, name=name)]
        environment = {**os.environ, "PYTEST_XDIST_WORKER": name}
        workers.append(subprocess.Popen(command, stdin=-1, stdout=-1, text=True, env=environment))
        assert workers[-1].stdout.readline() == "up\n"
    for worker in workers:
        print(file=worker.stdin, flush=True)
    said = [worker.stdout.readline().strip() for worker in workers]
    assert [worker.communicate("\n") and worker.returncode for worker in workers] == [0, 0]
    assert said == ["[('basket', 19), ('of', 'gw0')]", "[('basket', 19), ('of', 'gw1')]"]


def test_processes_that_one_worker_starts_share_a_cache():
    code = """if True:
        from crdtcache import Node
        with Node(['127.0.0.1:27413'], listen='127.0.0.1:27413') as cache:
            if {first}:
                cache['a'] = 1
                print('up', flush=True)
                input()
            else:
                assert cache.wait_ready(20, min_peers=1) and cache['a'] == 1
    """
    environment = {**os.environ, "PYTEST_XDIST_WORKER": "gw3"}
    first = subprocess.Popen(
        [sys.executable, "-c", code.format(first=1)], stdin=-1, stdout=-1, text=True, env=environment
    )
    assert first.stdout.readline() == "up\n"
    subprocess.run([sys.executable, "-c", code.format(first=0)], env=environment, check=True, timeout=40)
    first.communicate("\n")
