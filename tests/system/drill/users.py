"""HTTP clients behind a load balancer with sticky routing. Each knows whether it should be logged in."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass
from http.client import HTTPConnection
from itertools import count
from typing import NamedTuple

PORT = 8_000


class Answer(NamedTuple):
    status: int
    text: str
    cookie: str


def request(host, path, cookie=""):
    with closing(HTTPConnection(host.address, PORT, timeout=60)) as connection:
        connection.request("GET", path, headers={"Cookie": cookie, "Host": "shop.example"})
        response = connection.getresponse()
        return Answer(response.status, response.read().decode(), response.getheader("Set-Cookie", "").partition(";")[0])


def get(host, path, cookie=""):
    answer = request(host, path, cookie)
    assert answer.status == 200, f"{host.name} has answered {path} with {answer.status}"
    return answer


@contextmanager
def open_request(host):
    """Keep one worker of `host` busy with a request that does not end."""
    with closing(HTTPConnection(host.address, PORT, timeout=60)) as connection:
        connection.request("GET", "/hang")
        yield


@dataclass
class User:
    name: str
    cookie: str  # kept after the log-out, to find out whether the session returns
    host: object
    is_logged_in: bool = True


class Users:
    def __init__(self, hosts):
        self.hosts = list(hosts)  # those that get requests
        self.all = []
        self._turns = count()
        self._routing = threading.Lock()

    def _next_host(self):
        return self.hosts[next(self._turns) % len(self.hosts)]

    def take_out(self, host):
        """Send `host` no further requests."""
        with self._routing:
            self.hosts.remove(host)

    def log_in(self):
        with self._routing:
            host = self._next_host()
            name = f"user{len(self.all)}"
            self.all.append(User(name, get(host, f"/login/{name}").cookie, host))
            return self.all[-1]

    def log_out(self, user):
        with self._routing:
            host = self._next_host()
            assert get(host, "/me", user.cookie).text == user.name, f"{user.name} is unknown to {host.name}"
            get(host, "/logout", user.cookie)
            user.is_logged_in = False

    def visit(self, moment):
        """Let each user load a page, and check who is logged in."""
        wrong = []
        with self._routing:
            for user in self.all:
                if user.host not in self.hosts:
                    user.host = self._next_host()
                if get(user.host, "/me", user.cookie).text != (user.name if user.is_logged_in else ""):
                    wrong.append(user)
        lost = sum(user.is_logged_in for user in wrong)
        report = f"{moment}: of {len(self.all)} users, {lost} were logged out and {len(wrong) - lost} log-outs undone"
        print(report, flush=True)
        assert not wrong, report

    @contextmanager
    def coming_and_going(self):
        """During the block, a user logs in each second, and most of them log out again."""
        ended = threading.Event()

        def run():
            for number in count():
                user = self.log_in()
                if ended.wait(1):
                    return
                if number % 8:
                    self.log_out(user)

        with ThreadPoolExecutor(1) as pool:
            running = pool.submit(run)
            try:
                yield
            finally:
                ended.set()
            running.result()
