"""OpenStack on two hosts with the manual's configuration: revocations hold, and a token is validated once.

KEYSTONE_VENV names a folder for an environment with Keystone, which is then kept.
KEYSTONE_ROUNDS repeats each race.
"""

import os
import secrets
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.ports import free_port
from tests.system.frameworks.keystone_hosts import Host, Ocean, install
from tests.waiting import eventually

pytestmark = pytest.mark.long

ROUNDS = int(os.environ.get("KEYSTONE_ROUNDS", "2"))
#: The manual's bound: the time to notice a cut, and `partition_ttl` for a project and for the token made from it.
BOUND_S = 3.5 + 2 * 2


class Cloud:
    def __init__(self, stack: ExitStack, venv: Path, folder: Path) -> None:
        ports = [free_port(), free_port()]
        self.ocean = Ocean(stack, ports)
        self.eu = Host(venv, folder / "eu", ports[0], *self.ocean.ports)
        self.us = Host(venv, folder / "us", ports[1], *reversed(self.ocean.ports))
        self.eu.start_replica(stack)
        self.us.start_replica(stack)
        self.eu.make_database()
        self.eu.start_keystone()
        self.us.start_keystone()
        self.eu.manage("bootstrap", "--bootstrap-password", "pw")
        self._admin, self._about_admin = self.eu.log_in()

    def ask(self, host, method, path, body=None, subject=""):
        return host.ask(method, path, body, {"X-Auth-Token": self._admin, "X-Subject-Token": subject})

    def accepts(self, host, token):
        status = self.ask(host, "GET", "/auth/tokens", subject=token).status
        assert status in (200, 404)
        return status == 200

    def revoke(self, host, token):
        assert self.ask(host, "DELETE", "/auth/tokens", subject=token).status == 204

    def change(self, project, **fields):
        assert self.ask(self.eu, "PATCH", f"/projects/{project}", {"project": fields}).status == 200

    def grant(self, method, project):
        about = self._about_admin
        path = f"/projects/{project}/users/{about['user']['id']}/roles/{about['roles'][0]['id']}"
        assert self.ask(self.eu, method, path).status == 204

    def new_project(self):
        """Its id, and a token for it that both hosts have accepted."""
        name = secrets.token_hex(4)
        project = self.ask(self.eu, "POST", "/projects", {"project": {"name": name}}).json["project"]["id"]
        self.grant("PUT", project)
        token, _ = self.eu.log_in(name)
        assert self.accepts(self.eu, token)
        assert self.accepts(self.us, token)
        return project, token


@pytest.fixture
def cloud():
    if not os.environ.get("KEYSTONE_VENV"):
        pytest.skip("installs Keystone: set KEYSTONE_VENV to a folder for it")
    venv = Path(os.environ["KEYSTONE_VENV"]).resolve()
    if not (venv / "bin/placement-manage").exists():
        install(venv)
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:  # the paths of Unix sockets must be short
        yield Cloud(stack, venv, Path(folder))


def the_other_region_refuses_the_next_request(cloud):
    _, token = cloud.new_project()
    cloud.revoke(cloud.eu, token)
    assert not cloud.accepts(cloud.us, token)
    project, token = cloud.new_project()
    cloud.grant("DELETE", project)
    assert not cloud.accepts(cloud.us, token)


def a_slow_load_loses(cloud):
    project, token = cloud.new_project()
    cloud.change(project, description="its row leaves the cache")
    (cloud.us.home / f"hold-{project}").touch()
    with ThreadPoolExecutor(1) as pool:
        reading = pool.submit(cloud.ask, cloud.us, "GET", f"/projects/{project}")
        eventually((cloud.us.home / "held").exists)
        cloud.change(project, enabled=False)
        (cloud.us.home / "held").unlink()
        assert reading.result().json["project"]["enabled"]
    assert not cloud.accepts(cloud.us, token)
    assert not cloud.accepts(cloud.eu, token)


def a_partition_keeps_no_token_valid(cloud):
    project, of_project = cloud.new_project()
    _, revoked = cloud.new_project()
    cloud.ocean.is_cut = True
    # One change at a time, because SQLite refuses a second writer at once.
    with ThreadPoolExecutor(1) as pool:
        # The revocation begins a new generation of tokens, in which that side may file a verdict from a stale row.
        changes = {
            pool.submit(cloud.change, project, enabled=False): (cloud.us, of_project),
            pool.submit(cloud.revoke, cloud.us, revoked): (cloud.eu, revoked),
        }
        ends_s = dict.fromkeys(changes, float("inf"))
        while (asked_s := time.monotonic()) < max(ends_s.values()) + 1:
            for change, (other_side, token) in changes.items():
                assert not cloud.accepts(other_side, token) or asked_s < ends_s[change]
                if change.done():
                    change.result()
                    ends_s[change] = min(ends_s[change], time.monotonic() + BOUND_S)
            time.sleep(0.2)
    cloud.ocean.is_cut = False
    for _ in range(10):
        assert not any(cloud.accepts(host, token) for host in (cloud.eu, cloud.us) for token in (of_project, revoked))
        time.sleep(0.5)


def three_tokens_cause_three_validations(cloud, service, hosts, tokens):
    """Of 24 requests."""
    for turn in range(8):
        for token in tokens:
            host = hosts[turn % len(hosts)]
            assert host.request(service, "GET", "/resource_providers", None, {"X-Auth-Token": token}).status == 200
        if not turn:
            time.sleep(3)  # nobody waits for a new token to cross the ocean, and this outlasts `partition_ttl` too
    assert cloud.eu.validations(tokens) == 3


def services_share_their_tokens(cloud):
    hosts = [cloud.us, cloud.eu]
    tokens = [cloud.eu.log_in()[0] for _ in range(9)]
    for host in hosts:
        host.start_placement(keystone=cloud.eu)
        host.start_paste_pipeline(keystone=cloud.eu)
    three_tokens_cause_three_validations(cloud, "paste", hosts, tokens[:3])
    three_tokens_cause_three_validations(cloud, "placement", hosts, tokens[3:6])
    cloud.us.kill()
    three_tokens_cause_three_validations(cloud, "placement", [cloud.eu], tokens[3:6])  # those of the dead host
    three_tokens_cause_three_validations(cloud, "placement", [cloud.eu], tokens[6:])


def test_a_control_plane_without_memcached(cloud):
    """It is one test, so that parallel runs install and start Keystone only once."""
    for _ in range(ROUNDS):
        the_other_region_refuses_the_next_request(cloud)
        a_slow_load_loses(cloud)
    for _ in range(max(1, ROUNDS // 5)):
        a_partition_keeps_no_token_valid(cloud)
    services_share_their_tokens(cloud)
