"""Packages that users cannot rewrite do their jobs as on Redis. Run this before you change a default.

The site and Celery's worker each have a replica of their own, with `preset=production`.
"""

import json
import os
import socket
import subprocess
import sys
import tempfile
import uuid
from contextlib import ExitStack, contextmanager
from importlib.util import find_spec

import pytest

from tests.extras import missing, needed
from tests.ports import free_port
from tests.redis_servers import RedisServer
from tests.system.frameworks.stage import TOP
from tests.system.transactions.conftest import postgres  # noqa: F401 - a fixture
from tests.waiting import LIMIT_S, eventually

pytestmark = pytest.mark.long

SITE = "tests.system.frameworks.app_packages"
PACKAGES = ("allauth", "axes", "django_celery_results", "django_redis", "rest_framework", "solo")
OUTCOMES = {
    "rest_framework": [400, 400, 400, 429, 429, 429],
    "allauth": [302, 429, 429, 429, 429, 429],
    "axes": [401, 401, 429, 429, 429, 429],
    "solo": ["old", "new"],
    "celery": {"SUCCESS": 1_000},
}


@contextmanager
def running(*command, **variables):
    with subprocess.Popen([sys.executable, "-m", *command], cwd=TOP, env=os.environ | variables) as process:
        try:
            yield
        finally:
            process.terminate()
            try:
                process.wait(LIMIT_S)
            finally:
                process.kill()


def listens(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def two_hosts(stack):
    """Start two replicas, and return the variables of each host. The processes of a host meet in its TMPDIR."""
    ports = [free_port(), free_port()]
    peers = [f"127.0.0.1:{port}" for port in ports]
    hosts = []
    for own in peers:
        url = f"crdtcache://:{'s' * 32}@{','.join(peers)}/packages?preset=production&listen={own}"
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        hosts.append({"CACHE_URL": url, "TMPDIR": folder, "XDG_RUNTIME_DIR": folder, "CRDTCACHE_PRIVATE": "0"})
        stack.enter_context(running("crdtcache", "serve", CRDTCACHE_URL=url, **hosts[-1]))
    eventually(lambda: all(map(listens, ports)))
    return hosts


@pytest.fixture(scope="module", params=["redis", "crdtcache"])
def outcomes(request, postgres):  # noqa: F811
    if absent := [name for name in PACKAGES if find_spec(name) is None]:
        missing(f"needs {', '.join(absent)}: pip install -e '.[test-data]'")
    database = f"site_{uuid.uuid4().hex}"
    with needed("psycopg").connect(host=postgres, user="postgres", autocommit=True) as connection:
        connection.execute(f"create database {database}")
    with ExitStack() as stack:
        redis = stack.enter_context(RedisServer())
        of_site, of_worker = two_hosts(stack) if request.param == "crdtcache" else [{"CACHE_URL": f"{redis.url}/1"}] * 2
        variables = {"PGHOST": postgres, "PGDATABASE": database, "BROKER_URL": redis.url}
        worker = ("celery", "-A", SITE, "worker", "-c", "2", "-l", "error", "--without-mingle", "--without-gossip")
        stack.enter_context(running(*worker, **of_worker, **variables))
        # A worker that starts late would find each state SENT in its cache already.
        eventually(lambda: any(each["cmd"] == "brpop" for each in redis.client.client_list()))
        command = [sys.executable, "-m", SITE, *OUTCOMES]
        environment = os.environ | variables | of_site
        done = subprocess.run(command, cwd=TOP, env=environment, stdout=subprocess.PIPE, timeout=600, check=True)
    return json.loads(done.stdout)


@pytest.mark.parametrize("package", OUTCOMES)
def test_a_package_does_its_job_in_overlapping_requests(outcomes, package):
    assert outcomes[package] == OUTCOMES[package]
