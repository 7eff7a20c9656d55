"""Pauses and kills of a replica log nobody out of a Flask site on two hosts, under gunicorn with gevent.

`OUTAGES=10` runs ten pauses of 8 s and ten kills.
"""

import os
import signal
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest

from tests.extras import needed
from tests.ports import free_port
from tests.system.followers.support import eventually, replicas_in
from tests.system.frameworks.stage import Host

OUTAGES = int(os.environ.get("OUTAGES", "1"))
COOKIES = [f"c{number:08x}" for number in range(10)]
GUNICORN = "gunicorn -k gevent -w 2 -b 127.0.0.1:PORT tests.system.frameworks.app_own_sessions:app"


@pytest.mark.skipif(sys.platform != "linux", reason="the test finds replicas in /proc")
def test_no_user_is_logged_out(tmp_path):
    needed("gevent")
    addresses, over = [f"127.0.0.1:{free_port()}" for _ in range(2)], threading.Event()
    common = {
        "peers": ",".join(addresses),
        "CRDTCACHE_CLUSTER": "shop",
        "PYTHONWARNINGS": "ignore",
        "PYTHONDEVMODE": "",
    }

    def visit(cookie):
        assert [site.ask("page", cookie=cookie)["user"] for site in sites] == [cookie] * 2

    def browse(cookie):
        while not over.wait(0.5):
            visit(cookie)

    def log_in(site, cookie):
        return site.ask("log-in", cookie=cookie)["ok"]

    with ExitStack() as stack:
        folders = [stack.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True)) for _ in addresses]
        sites = [
            stack.enter_context(Host(GUNICORN.split(), folder=tmp_path, TMPDIR=folder, CRDTCACHE_LISTEN=at, **common))
            for folder, at in zip(folders, addresses, strict=True)
        ]
        for site in sites:
            site.up().ask("page", cookie="first use")
        for cookie in COOKIES:
            eventually(partial(log_in, sites[0], cookie))
        users = stack.enter_context(ThreadPoolExecutor(len(COOKIES))).map(browse, COOKIES)
        stack.callback(over.set)
        for turn in range(OUTAGES):
            [replica] = replicas_in(Path(folders[turn % 2]))
            os.kill(replica, signal.SIGSTOP)
            try:
                time.sleep(8)
            finally:
                os.kill(replica, signal.SIGCONT)
            visit(COOKIES[0])
            os.kill(replica, signal.SIGKILL)
            eventually(partial(log_in, sites[turn % 2], "newcomer"))
            visit(COOKIES[0])
        over.set()
        list(users)
        for cookie in COOKIES:
            visit(cookie)
