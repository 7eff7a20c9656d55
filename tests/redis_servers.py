"""Real Redis servers for tests. `REDIS_SERVER=/path/to/valkey-server` runs the same tests on another program."""

import os
import shutil
import signal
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
def redis_cluster(*more: str, replicas: bool = False) -> Iterator[list[RedisServer]]:
    """Three primaries that share the slots, with `more` options. With `replicas`, those of the three follow them."""
    with ExitStack() as stack:
        buses = [free_port() for _ in range(6 if replicas else 3)]
        options = *more, "--repl-diskless-sync-delay", "0", "--cluster-enabled", "yes", "--cluster-port"
        servers = [stack.enter_context(RedisServer(*options, str(bus))) for bus in buses]
        # As redis-cli does. While equal epochs are being resolved, a former owner can win back a slot that has moved.
        for epoch, server in enumerate(servers, 1):
            server.client.execute_command("CLUSTER", "SET-CONFIG-EPOCH", epoch)
        for number, server in enumerate(servers):
            slots = 16_384 * number // 3, 16_384 * (number + 1) // 3 - 1
            if number < 3:
                server.client.execute_command("CLUSTER", "ADDSLOTSRANGE", *slots)
            server.client.execute_command("CLUSTER", "MEET", "127.0.0.1", servers[0].port, buses[0])
        eventually(lambda: all(server.client.cluster("INFO")["cluster_state"] == "ok" for server in servers))
        for primary, replica in zip(servers, servers[3:], strict=False):
            replica.client.execute_command("CLUSTER", "REPLICATE", primary.client.execute_command("CLUSTER", "MYID"))
        for server in servers if replicas else ():  # each must know all replicas, or it would not vote for one
            eventually(lambda: server.client.execute_command("CLUSTER", "NODES").count(b"slave") == 3)  # noqa: B023
        yield servers


def replicated(servers: list[RedisServer]) -> None:
    """Wait until the replicas of a `redis_cluster` have all keys of their primaries."""
    for primary, replica in zip(servers, servers[3:], strict=False):
        eventually(lambda: replica.client.info("replication")["master_link_status"] == "up")  # noqa: B023
        eventually(lambda: replica.client.dbsize() == primary.client.dbsize())  # noqa: B023


@contextmanager
def frozen(process: subprocess.Popen) -> Iterator[None]:
    """Stop `process` during the block."""
    process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        process.send_signal(signal.SIGCONT)
