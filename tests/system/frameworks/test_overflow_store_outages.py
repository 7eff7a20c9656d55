"""Freezes and a failover of the overflow store log nobody out of a Django site under gunicorn.

`OUTAGES=10` runs ten freezes of 3 s, with both ways of sharing a replica.
"""

import itertools
import json
import os
import signal
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from http.cookiejar import CookieJar
from pathlib import Path
from urllib.request import HTTPCookieProcessor, ProxyHandler, build_opener

import pytest

from tests.redis_servers import frozen, redis_cluster
from tests.system.followers.support import replicas_in
from tests.system.frameworks.stage import LIMIT_S, Host
from tests.waiting import eventually

OUTAGES = int(os.environ.get("OUTAGES", "1"))
GUNICORN = "gunicorn -w 2 --threads 3 -b 127.0.0.1:PORT tests.system.frameworks.app_stored_sessions:wsgi()"
USERS, IN_MEMORY, AT_ONCE = 80, 10, 4


def end_replicas(folder):
    for replica in replicas_in(Path(folder)):
        with suppress(ProcessLookupError):
            os.kill(replica, signal.SIGKILL)


def sessions_in(servers):
    """The names of the records that hold sessions. The others hold their tags."""
    return {name for each in servers for name in each.client.keys() if b"user" in each.client.get(name)}  # noqa: SIM118


@pytest.mark.parametrize("sharing", ["process", "true"] if OUTAGES > 1 else ["process"])
def test_no_user_is_logged_out(tmp_path, sharing):
    browsers, over = (
        [build_opener(HTTPCookieProcessor(CookieJar()), ProxyHandler({})) for _ in range(USERS)],
        threading.Event(),
    )

    def ask(user, path):
        with browsers[user].open(f"http://127.0.0.1:{site.port}/{path}", timeout=LIMIT_S) as answer:
            return json.load(answer)

    def browse(first):
        try:
            for user in itertools.cycle(range(first, USERS, AT_ONCE)):
                assert ask(user, "me") == {"user": str(user)}, site.said()
                if over.wait(0.1):
                    return
        finally:
            over.set()

    with ExitStack() as stack:
        servers = stack.enter_context(redis_cluster("--cluster-node-timeout", "600000", replicas=True))
        folder = stack.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True))
        stack.callback(end_replicas, folder)
        variables = {"CRDTCACHE_OVERFLOW": servers[0].url, "CRDTCACHE_MAXSIZE": str(IN_MEMORY), "TMPDIR": folder}
        variables |= {"CRDTCACHE_ONE_COPY_PER_HOST": sharing, "PYTHONWARNINGS": "ignore", "PYTHONDEVMODE": ""}
        site = stack.enter_context(Host(GUNICORN.split(), folder=tmp_path, **variables)).up()
        for user in range(USERS):
            ask(user, f"log_in?user={user}")
        eventually(lambda: len(sessions_in(servers[:3])) >= USERS - IN_MEMORY)
        visits = stack.enter_context(ThreadPoolExecutor(AT_ONCE)).map(browse, range(AT_ONCE))
        stack.callback(over.set)
        for _ in range(OUTAGES):
            with ExitStack() as freeze:
                for server in servers:
                    freeze.enter_context(frozen(server.process))
                time.sleep(3)
            time.sleep(2)
        # The visits evict each session. A failover loses a record that only the primary has.
        eventually(lambda: len(sessions_in(servers[:3])) == USERS or over.is_set())
        eventually(lambda: sessions_in(servers[:1]) <= set(servers[3].client.keys()))
        servers[0].kill()
        servers[3].client.execute_command("CLUSTER", "FAILOVER", "TAKEOVER")
        eventually(lambda: servers[3].client.role()[0] == b"master")
        over.set()
        list(visits)
        assert [ask(user, "me")["user"] for user in range(USERS)] == [str(user) for user in range(USERS)]
