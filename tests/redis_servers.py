"""Real Redis servers for tests. `REDIS_SERVER=/path/to/valkey-server` runs the same tests on another program."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.extras import missing
from tests.ports import free_port
from tests.waiting import eventually

PROGRAM = os.environ.get("REDIS_SERVER", "redis-server")


class RedisServer:
    """A server on loopback, for a `with`. After `kill`, `start` restores the last snapshot that `client.save` made."""

    def __init__(self, *options: str, password: str | None = None) -> None:
        if shutil.which(PROGRAM) is None:
            missing(f"{PROGRAM} is not installed")
        self.port = free_port()
        self.url = f"redis://{f':{password}@' if password else ''}127.0.0.1:{self.port}"
        self.client = redis.Redis("127.0.0.1", self.port, password=password, retry=Retry(NoBackoff(), 1))
        self._folder = tempfile.TemporaryDirectory()
        self._command = [PROGRAM, "--bind", "127.0.0.1", "--port", str(self.port), "--save", "", *options]
        self._command += ["--requirepass", password] if password else []

    def __enter__(self) -> RedisServer:
        self.start()
        return self

    def __exit__(self, *_) -> None:
        self.client.close()
        self.kill()
        self._folder.cleanup()

    def start(self) -> None:
        self.process = subprocess.Popen(self._command, cwd=self._folder.name, stdout=subprocess.DEVNULL)
        eventually(self._answers)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def calls(self, command: str) -> int:
        return self.client.info("commandstats").get(f"cmdstat_{command}", {}).get("calls", 0)

    def _answers(self) -> bool:
        with suppress(redis.ConnectionError):
            return self.client.ping()
        return False


@contextmanager
def redis_cluster() -> Iterator[list[RedisServer]]:
    """Three primaries that share the slots."""
    with ExitStack() as stack:
        buses = [free_port() for _ in range(3)]
        options = "--cluster-enabled", "yes", "--cluster-port"
        servers = [stack.enter_context(RedisServer(*options, str(bus))) for bus in buses]
        for number, server in enumerate(servers):
            slots = 16_384 * number // 3, 16_384 * (number + 1) // 3 - 1
            server.client.execute_command("CLUSTER", "ADDSLOTSRANGE", *slots)
            server.client.execute_command("CLUSTER", "MEET", "127.0.0.1", servers[0].port, buses[0])
        eventually(lambda: all(server.client.cluster("INFO")["cluster_state"] == "ok" for server in servers))
        yield servers
