"""A site under gunicorn on two hosts moves from Redis and back, while users log in, log out and edit."""

import random
import re
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from tests.ports import free_port
from tests.redis_servers import RedisServer
from tests.system.frameworks.stage import LIMIT_S, Host

REDIS_ALONE, READS_REDIS, READS_OURS, OURS_ALONE = range(4)


class Site:
    """Two hosts, and the answers that their users are entitled to."""

    def __init__(self, framework, module, redis, folder, stack):
        self.framework, self.module = framework, f"tests.system.frameworks.{module}"
        self.folder, self.stack = folder, stack
        self.addresses = [f"127.0.0.1:{free_port()}" for _ in range(2)]
        self.variables = {"REDIS_URL": redis.url, "PAGES": str(folder), "CRDTCACHE_CLUSTER": f"moving-{redis.port}"}
        self.variables |= {"PYTHONDEVMODE": "", "PYTHONWARNINGS": "", "CRDTCACHE_ONE_COPY_PER_HOST": "false"}
        self.hosts, self.steps = {}, [REDIS_ALONE, REDIS_ALONE]
        self.users, self.pages, self.random = {}, {}, random.Random(1)

    def run(self, command, step, peers, **variables):
        variables |= {**self.variables, "STEP": str(step)}
        return self.stack.enter_context(Host(command, folder=self.folder, peers=peers, **variables))

    def replace(self, number, old, step):
        if old is not None:
            old.stop(signal.SIGTERM)
        peer = self.addresses[1 - number] if self.steps[1 - number] != REDIS_ALONE else "none"
        command = ["gunicorn", "-b", "127.0.0.1:PORT", f"{self.module}:wsgi()"]
        host = self.run(command, step, peer, CRDTCACHE_LISTEN=self.addresses[number]).up()
        host.ask("me", key="readiness-probe")
        return host

    def deploy(self, step):
        for number in range(2):
            self.hosts[number] = self.under_traffic(self.replace, number, self.hosts.pop(number, None), step)
            self.steps[number] = step
            for _ in range(8):
                self.visit()
            self.check(list(self.users)[-20:])

    def command(self, *arguments):
        command = ["crdtcache.contrib.bridge", *arguments, f"--{self.framework}", self.module]
        running = self.run(command, self.steps[0], ",".join(self.addresses))
        assert self.under_traffic(running.process.wait, LIMIT_S) == 0, running.said()
        return running.said()

    def under_traffic(self, work, *arguments):
        with ThreadPoolExecutor(1) as pool:
            result = pool.submit(work, *arguments)
            while self.hosts and not result.done():
                self.visit()
                time.sleep(0.2)
            return result.result()

    def ask(self, path, **query):
        return self.random.choice(list(self.hosts.values())).ask(path, **query)

    def visit(self):
        user, page = f"user {len(self.users)}", f"page{self.random.randrange(8)}"
        self.users[self.ask("log_in", user=user)["key"]] = user
        leaving = self.random.choice(list(self.users))
        assert self.ask("me", key=leaving)["user"] == self.users[leaving], self.steps
        self.ask("log_out", key=leaving)
        self.users[leaving] = None
        self.pages[page] = f"edited by {user}"
        self.ask("page", name=page, text=self.pages[page])

    def check(self, keys=None):
        for key in keys or self.users:
            assert self.ask("me", key=key)["user"] == self.users[key], self.steps
        for host in self.hosts.values():
            assert {name: host.ask("page", name=name)["text"] for name in self.pages} == self.pages, self.steps


@pytest.mark.parametrize(
    ("framework", "module"),
    [("django", "app_moving"), ("flask", "app_moving_flask")],
)
@pytest.mark.long  # contrib/test_bridge*.py have each step
def test_no_step_and_no_rollback_logs_a_user_out_revives_a_cookie_or_hides_an_edit(framework, module, tmp_path):
    with RedisServer() as redis, ExitStack() as stack:
        site = Site(framework, module, redis, tmp_path, stack)
        site.deploy(REDIS_ALONE)
        site.deploy(READS_REDIS)
        assert re.search(r"from Redis: \d+ copied", site.command("copy"))
        assert re.search(r"\d+ equal, \d+ missing, \d+ different", site.command("report"))
        site.deploy(READS_OURS)
        site.check()
        site.deploy(OURS_ALONE)
        site.deploy(READS_OURS)
        assert re.search(r"to Redis: .*\d+ deleted", site.command("copy", "--back"))
        site.deploy(READS_REDIS)
        site.check()
        if framework == "django":
            site.deploy(REDIS_ALONE)
