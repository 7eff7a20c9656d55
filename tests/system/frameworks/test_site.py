"""A site with Wagtail and other packages, at two workers of gunicorn in turn, answers as it does on `RedisCache`.

SITE_CHANGES=1000 makes so many changes of one session, and ADD_ROUNDS=1000 so many rounds of simultaneous `add`.
"""

import http.client
import json
import os
import shutil
import subprocess
import sys
from contextlib import ExitStack, closing
from importlib.util import find_spec
from itertools import pairwise

import pytest

from tests.bench.servers import redis_server
from tests.extras import missing
from tests.ports import free_port
from tests.system.frameworks.stage import TOP, Host
from tests.waiting import eventually

pytestmark = pytest.mark.slow

CHANGES = int(os.environ.get("SITE_CHANGES", "30"))
ROUNDS = int(os.environ.get("ADD_ROUNDS", "100"))
HEADERS = ("X-Queries", "X-Frame-Options", "Content-Security-Policy")


class Browser:
    """Reaches two sync workers in turn: a connection that has not sent its request yet keeps one of them busy."""

    def __init__(self, port):
        self.port, self.cookie, self.workers = port, "", []
        self.next = self.connect()

    def connect(self):
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=120)
        connection.connect()
        assert connection.sock.recv(1) == b"!"  # the free worker has it, so the busy one cannot take it afterwards
        return connection

    def get(self, path, headers=()):
        with closing(self.next) as connection:
            self.next = self.connect()
            connection.request("GET", f"/{path}", headers={"Cookie": self.cookie, "Host": "shop", **dict(headers)})
            response = connection.getresponse()
            text = response.read().decode()
        assert response.status == 200, text
        self.cookie = response.getheader("Set-Cookie", self.cookie).partition(";")[0]
        self.workers.append(response.getheader("X-Worker"))
        return text, *map(response.getheader, HEADERS)

    def close(self):
        self.next.close()


def answers(folder, **variables):
    """Request -> its answers at both workers: the text, the number of queries, and two headers."""
    command = [
        "gunicorn",
        "-w",
        "2",
        "-k",
        "tests.system.frameworks.greeting_worker.Worker",
        "--preload",
        "-t",
        "120",
        "-b",
        "127.0.0.1:PORT",
        "tests.system.frameworks.app_site",
    ]
    address = f"127.0.0.1:{free_port()}"
    variables |= {"SITE_FOLDER": str(folder), "CRDTCACHE_LISTEN": address, "PYTHONWARNINGS": "", "PYTHONDEVMODE": ""}
    variables["PYTHONHASHSEED"] = "0"  # django-csp lists its directives in the order of a set
    with Host(command, folder=folder, peers=address, **variables) as host:
        eventually(lambda: host.said().count("Booting worker") == 2 or host.process.poll() is not None, 120)
        assert host.process.poll() is None, host.said()
        with closing(Browser(host.port)) as browser:
            eventually(
                lambda: [browser.get("peers")[0] for _ in range(2)] == ["1", "1"] and len({*browser.workers}) == 2
            )

            def in_turn(path, times=2):
                # By themselves, `set` and `incr` do not wait for the other worker.
                return [browser.get(path, {"X-Replicate": "all"}) for _ in range(times)]

            browser.workers.clear()
            found = {path: in_turn(path) for path in ("rendition", "thumbnail", "switch", "groups", "count", "widget")}
            found["flipped"] = [browser.get("switch?flip"), browser.get("switch")]
            found["limited"] = in_turn("limited", 5)
            [(field, *_)] = in_turn("field", 1)
            found["select2"] = [browser.get(f"select2/fields/auto.json?term=edit&field_id={field}")]
            found["cart"] = [browser.get("cart") for _ in range(CHANGES)]
        assert all(one != other for one, other in pairwise(browser.workers))
        assert "Traceback" not in host.said(), host.said()
        return found


@pytest.mark.long
def test_the_site_answers_as_on_redis(tmp_path):
    if find_spec("wagtail") is None:
        missing("needs Wagtail and other packages: pip install -e '.[site]'")
    ours, theirs = tmp_path / "ours", tmp_path / "theirs"
    ours.mkdir()
    fill = [sys.executable, "-m", "tests.system.frameworks.app_site"]
    subprocess.run(fill, cwd=TOP, env={**os.environ, "SITE_FOLDER": str(ours)}, check=True)
    shutil.copytree(ours, theirs)

    found = answers(ours)
    texts = {path: [text for text, *_ in each] for path, each in found.items()}
    assert texts["rendition"] == texts["thumbnail"] == ["20", "20"]
    assert (texts["switch"], texts["flipped"]) == (["True", "True"], ["flipped", "False"])
    assert json.loads(texts["groups"][1])[0] == {"url": "http://shop/groups/1", "name": "editors"}
    assert json.loads(texts["select2"][0])["results"] == [{"text": "editors", "id": 1}]
    assert found["widget"][1] == ("2", "0", None, "script-src 'none'")
    assert [found[path][1][1] for path in ("thumbnail", "switch", "groups", "count")] == ["0"] * 4  # hits
    assert texts["limited"] == ["False"] * 3 + ["True"] * 2
    assert texts["cart"] == [str(number + 1) for number in range(CHANGES)]

    if shutil.which("redis-server") is None:
        missing("the answers are right; redis-server is needed to compare them with RedisCache")
    with redis_server("--bind", "127.0.0.1") as client:
        assert answers(theirs, SITE_REDIS=f"redis://127.0.0.1:{client.get_connection_kwargs()['port']}") == found


ADDER = """
import os, sys, time
from django.conf import settings
backend = {"BACKEND": "crdtcache.contrib.django.CrdtCache", "LOCATION": sys.argv[1], "OPTIONS": {"WAIT": 60}}
settings.configure(CACHES={"default": backend})
from django.core.cache import cache
while sum(peer.connected for peer in cache.node.peers) < 3:
    time.sleep(0.01)
print("ready", flush=True)
for number, line in enumerate(sys.stdin):
    print(cache.add(f"round:{number}", [os.getpid(), 1, 0][number % 3]), flush=True)
"""


@pytest.mark.long
def test_one_of_four_processes_wins_each_add():
    address = f"127.0.0.1:{free_port()}"
    command = [sys.executable, "-c", ADDER, f"crdtcache://{address}/adders?listen={address}"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "bufsize": 1}
    with ExitStack() as stack:
        workers = [stack.enter_context(subprocess.Popen(command, **pipes)) for _ in range(4)]
        for worker in workers:
            stack.callback(worker.kill)
        assert [worker.stdout.readline() for worker in workers] == ["ready\n"] * 4
        winners = []
        for _ in range(ROUNDS):
            for worker in workers:
                worker.stdin.write("\n")
            winners.append([worker.stdout.readline() for worker in workers].count("True\n"))
    assert winners == [1] * ROUNDS
