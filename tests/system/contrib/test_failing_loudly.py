"""An adapter neither hides a refusal nor ignores a variable."""

import json
import os
import subprocess
import sys

import pytest

from crdtcache import Node
from crdtcache.contrib.locations import inherited
from tests.ports import free_port
from tests.system.contrib.support import DJANGO, script

SECRET = "pXq3mV8s0LrT5yKd9WbN2cZh7GfA4eJu"
SITE = """
import django, json, os
from django.conf import settings
aliases = json.loads(os.environ["ALIASES"])
caches = {name: {"BACKEND": "crdtcache.contrib.django.CrdtCache", **more} for name, more in aliases.items()}
settings.configure(SECRET_KEY="k" * 50, CACHES=caches)
django.setup()
from django.core.cache import cache, caches
"""


def site(folder, code, aliases=None, **variables):
    environment = os.environ | {f"CRDTCACHE_{name}": text for name, text in variables.items()}
    environment |= {"ALIASES": json.dumps({"default": {}, **(aliases or {})}), "PYTHONPATH": str(folder)}
    command = [sys.executable, "-c", SITE + code]
    return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=120, check=False)


@pytest.fixture(scope="module")
def refused():
    """The variables of a node whose secret has a typo."""
    with Node(listen="127.0.0.1:0", secret=SECRET, control=False) as seed:
        yield {"PEERS": seed.status()["address"], "LISTEN": "127.0.0.1:0", "SECRET": SECRET[:-1] + "v"}


def test_a_refusal_in_a_request_is_printed_once_and_the_site_goes_on(tmp_path, refused):
    done = site(tmp_path, "[cache.get('price') for _ in range(3)]", **refused)
    assert done.returncode == 0
    assert "would reach nobody" in site(tmp_path, "cache.delete('price')", **refused).stderr
    assert done.stderr.count("ERROR: this process is outside its cluster") == 1


STARTS = {
    "by name": ("wsgi.py", "cache.get('start')", "import wsgi"),
    "as uWSGI does": ("wsgi.py", "cache.get('start')", "import runpy; runpy.run_path({!r}, None, 'uwsgi_file')"),
    "in any file": ("serve.py", "cache.node.start().wait_ready()", "import serve"),
}


@pytest.mark.parametrize(("file", "line", "load"), STARTS.values(), ids=STARTS)
def test_a_refusal_at_the_start_fails_the_deploy(tmp_path, refused, file, line, load):
    (tmp_path / file).write_text(f"from django.core.cache import cache; {line}")
    done = site(tmp_path, load.format(str(tmp_path / file)), **refused)
    assert (done.returncode, "JoinRefused" in done.stderr) == (1, True)


def test_a_refusal_ends_a_celery_worker_that_runs_its_tasks_itself(tmp_path, refused):
    code = """
from types import SimpleNamespace
from celery.signals import worker_ready
from crdtcache import Node
from crdtcache.contrib.celery import use
use(Node.from_env())
[receiver(sender=SimpleNamespace(pool=None)) for _, receiver in worker_ready.receivers]
"""
    done = site(tmp_path, code, **refused)
    assert (done.returncode, "crdtcache: this node was refused" in done.stderr) == (1, True)


def test_an_alias_with_a_location_gets_a_disk_and_names_what_it_ignores(tmp_path):
    address = f"127.0.0.1:{free_port()}"
    aliases = {"sessions": {"LOCATION": f"crdtcache://{address}/sessions"}}
    variables = {"PEERS": address, "LISTEN": address, "SECRET": SECRET, "PATH": str(tmp_path / "data")}
    site(tmp_path, "caches['sessions'].set('ada', 'in')", aliases, **variables)
    done = site(tmp_path, "print(caches['sessions'].get('ada'))", aliases, **variables)
    assert done.stdout == "in\n"
    assert "the cache 'sessions' has a URL, and ignores CRDTCACHE_SECRET: " in done.stderr


@pytest.mark.parametrize(
    ("url", "variables", "taken", "logged"),
    [
        ("crdtcache://h/a?maxsize=5", {"MAXSIZE": "9", "POLICY": "sieve"}, {"policy": "sieve"}, ""),
        ("crdtcache://h/a", {"REGION": "eu", "RESP": "6379"}, {}, "ignores CRDTCACHE_REGION, CRDTCACHE_RESP:"),
        (f"crdtcache://:{SECRET}@h/a", {"SECRET": "other", "INSECURE": "true"}, {}, ""),
        ("crdtcache://h/a", {"PAHT": "/data"}, {}, "CRDTCACHE_PAHT is not known"),
        ("crdtcache://h/a?path=none", {"DURABILITY": "safe", "PATH": "/data"}, {}, "ignores CRDTCACHE_DURABILITY:"),
        ("crdtcache:///a?listen=none", {"PATH": "/data", "SECRET": SECRET}, {}, ""),
    ],
)
def test_what_a_url_takes_from_the_variables(monkeypatch, caplog, url, variables, taken, logged):
    for name, text in variables.items():
        monkeypatch.setenv(f"CRDTCACHE_{name}", text)
    assert inherited((url, {}), [(url, {})]) == taken
    assert logged in caplog.text
    assert bool(logged) == bool(caplog.text)


def test_django_pins_its_locks_and_adds_and_answers_as_django_redis_does():
    script(
        DJANGO.replace('"MAX_ENTRIES": 2', '"MAX_ENTRIES": 10')
        + """
    from django.core.cache.backends.base import DEFAULT_TIMEOUT
    small = caches["other"]
    with small.lock("warming", timeout=3600):
        assert small.add("code", "used") and small.add("mark", 1) and small.get_or_set("page", "text")
        small.set_many(dict.fromkeys(map(str, range(100)), "tea"))
        assert small.get_many(["code", "mark", "page"]) == {"code": "used", "mark": 1}
    assert small.lock("warming").acquire(blocking=False)

    cache.set_many({"a": 1, "b": 2, "c": 3}, timeout=None)
    assert (cache.delete_many(["a", "x"]), asyncio.run(cache.adelete_many(["b"]))) == (1, 1)
    assert cache.delete_many([]) is None
    assert cache.pexpire("c", DEFAULT_TIMEOUT) and cache.ttl("c") == 300
    caches["same"].set("prefixed", 1)
    assert "':1:c' is here" in cache.node.inspect("c") and "'same:1:prefixed' is here" in cache.node.inspect("prefixed")
    """
    )
