"""A caller that runs alone gets Redis's answers. `LIKE_REDIS_SEEDS=2000` compares more programs of `like_redis`."""

import os
import subprocess
import sys

import pytest

from crdtcache import Node
from tests.extras import needed
from tests.redis_servers import RedisServer
from tests.system.frameworks.stage import TOP

SEEDS = os.environ.get("LIKE_REDIS_SEEDS", "40")


@pytest.fixture(params=["alone", pytest.param("worker", marks=pytest.mark.long)])
def url(request):
    if request.param == "alone":
        yield "crdtcache:///?listen=none"
        return
    with Node(listen="127.0.0.1:0") as replica:
        yield f"crdtcache://{replica.status()['address']}/?follow=true"


@pytest.mark.parametrize("adapter", ["django", "flask", "dogpile"])
def test_random_programs_get_the_answers_of_redis(adapter, url):
    needed("django_redis")
    with RedisServer() as redis:
        command = [sys.executable, "-m", "tests.system.contrib.like_redis", adapter, url, redis.url, SEEDS]
        done = subprocess.run(command, cwd=TOP, capture_output=True, text=True, timeout=900, check=False)
    assert done.returncode == 0, done.stderr
    assert not done.stdout, done.stdout
