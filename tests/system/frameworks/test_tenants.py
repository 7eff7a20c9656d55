"""A Django site with two tenants, on two hosts under gunicorn in the production set-up."""

import os
import secrets
import subprocess
import sys
from contextlib import ExitStack

import httpx
import pytest

from tests.compat.release import TOP
from tests.extras import needed
from tests.ports import free_port
from tests.system.followers.conftest import host  # noqa: F401 - a fixture
from tests.system.frameworks.test_next_request import is_ready
from tests.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="it finds replicas in /proc")]

SITE = "tests.system.frameworks.app_tenants"


def start(stack, folder, environment):
    port = free_port()
    folder.mkdir()
    command = f"gunicorn --log-level error --workers 2 --bind 127.0.0.1:{port} {SITE}:application()"
    own = {"TMPDIR": str(folder), "HOME": str(folder), "CRDTCACHE_PATH": str(folder / "disk")}
    process = subprocess.Popen([sys.executable, "-m", *command.split()], cwd=folder, env=environment | own)
    stack.enter_context(process)
    stack.callback(process.terminate)
    return stack.enter_context(httpx.Client(base_url=f"http://127.0.0.1:{port}", timeout=60, trust_env=False))


class Visitor:
    def __init__(self, user, tenant):
        self.name = f"{user} of {tenant}"
        self.tenant = tenant
        self.cookie = ""

    def ask(self, server, method, path, **data):
        server.cookies.clear()
        headers = {"Host": f"{self.tenant}.example", "Cookie": self.cookie}
        return server.request(method, path, headers=headers, data=data or None)

    def post(self, server, action, **data):
        answer = self.ask(server, "POST", f"/{action}", **data)
        assert answer.status_code == 200
        return answer

    def log_in(self, server):
        self.cookie = self.post(server, "in", name=self.name).headers["Set-Cookie"].partition(";")[0]

    def read(self, server):
        return self.ask(server, "GET", "/tickets/1")


def test_the_next_request_on_the_other_host_is_right(host):  # noqa: F811
    needed("django")
    peers = [f"127.0.0.1:{free_port()}" for _ in range(2)]
    url = f"crdtcache://:{secrets.token_hex(32)}@{','.join(peers)}/desk?preset=production"
    environment = os.environ | {"PYTHONPATH": str(TOP), "DESK": str(host)}
    subprocess.run([sys.executable, "-m", SITE], env=environment | {"CRDTCACHE_PRIVATE": "1"}, check=True)
    visitors = [Visitor(user, tenant) for tenant in ("acme", "globex") for user in ("Ada", "Bob")]
    titles = {}

    def edit(visitor, server, turn):
        titles[visitor.tenant] = f"edit {turn} for {visitor.tenant}"
        visitor.post(server, "edit", title=titles[visitor.tenant])

    def check_all(server):
        answers = [each.read(server) for each in visitors]
        assert [each.text for each in answers] == [f"{each.name} reads {titles[each.tenant]}" for each in visitors]
        return [each.headers["Cache-Status"] for each in answers]

    with ExitStack() as stack:
        one, other = (
            start(stack, host / str(number), environment | {"CRDTCACHE_URL": url, "CRDTCACHE_LISTEN": peer})
            for number, peer in enumerate(peers)
        )
        eventually(lambda: is_ready(one) and is_ready(other))
        for visitor in visitors:
            visitor.log_in(one)
            visitor.post(other, "grant")
            edit(visitor, one, "first")
        for turn in range(12):
            one, other = other, one
            visitor = visitors[turn // 2 % len(visitors)]
            for server in one, other:
                eventually(lambda server=server: check_all(server) == ["crdtcache; hit"] * len(visitors))
            edit(visitor, one, turn)
            check_all(other)
            visitor.post(one, "revoke")
            assert visitor.read(other).status_code == 403
            visitor.post(one, "grant")
            check_all(other)
            visitor.post(one, "out")
            assert visitor.read(other).status_code == 302
            visitor.log_in(one)
        stranger = Visitor("Ada", "globex")
        stranger.cookie = visitors[0].cookie
        assert stranger.read(other).status_code == 302
