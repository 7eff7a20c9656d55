"""The processes of one set-up: the relay, and in each region a host with its workers and perhaps a Redis."""

import os
import signal
import socket
import subprocess
import tempfile
import time
from contextlib import ExitStack, suppress

from tests.bench.regions.sites import TIMEOUT_S, Site
from tests.bench.regions.world import AP, EU, HERE, World, spawner


def end_at_sigterm(stack: ExitStack) -> None:
    """Let SIGTERM unwind `stack`. The processes have sessions of their own, so nothing else ends them."""
    stack.callback(signal.signal, signal.SIGTERM, signal.signal(signal.SIGTERM, signal.default_int_handler))


def _await_port(port: int) -> None:
    for _ in range(20 * TIMEOUT_S):
        with socket.socket() as probe:
            if not probe.connect_ex((HERE, port)):
                return
        time.sleep(0.05)
    raise TimeoutError(f"nothing listens at port {port}")


class Hosts:
    """Starts the processes of `site`, which end with `stack`. The workers of region r are numbered from 2r."""

    def __init__(self, site: type[Site], stack: ExitStack) -> None:
        self._site = site
        self._stack = stack
        self._world = World()
        self._pipes = {}
        self._hosts = {}
        self._pids: list[int] = []  # of the workers and the Redis servers
        self._spawn(stack, self._world.relay)
        _await_port(self._world.relays[AP][AP])

    def _ask(self, orders: dict[int, tuple[object, ...]]) -> list:
        for worker, order in orders.items():
            self._pipes[worker].send(order)
        return [self._pipes[worker].recv() for worker in orders]

    def _start(self, *regions: int) -> None:
        """Start the hosts of these regions, and wait until their workers are ready."""
        for region in regions:
            host = self._hosts[region] = self._stack.enter_context(ExitStack())
            folder = host.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True))
            host.callback(self._kill_replica, region)
            if region in self._site.servers:
                self._start_redis(host, region, folder)
            for worker in range(2 * region, 2 * region + self._site.workers):
                self._pipes[worker], theirs = spawner.Pipe()
                self._pids.append(self._spawn(host, self._site(self._world, region).work, theirs, folder))
                theirs.close()
        for worker, pipe in self._pipes.items():
            if worker // 2 in regions:
                pipe.recv()

    def _start_redis(self, host: ExitStack, region: int, folder: str) -> None:
        port = self._world.ports[region]
        command = ["redis-server", "--bind", HERE, "--port", port, "--save", "", "--repl-diskless-sync-delay", 0]
        command += ["--replicaof", HERE, self._world.relays[region][EU]] if region != EU else []
        server = subprocess.Popen([*map(str, command)], cwd=folder, stdout=subprocess.DEVNULL, start_new_session=True)
        host.enter_context(server)
        host.callback(server.kill)
        self._pids.append(server.pid)
        _await_port(port)

    def _spawn(self, stack: ExitStack, target: object, *arguments: object) -> int:
        process = spawner.Process(target=target, args=arguments)
        process.start()
        stack.callback(process.kill)
        return process.pid

    def _kill_replica(self, region: int) -> None:
        pid, self._world.replica_pids[region] = self._world.replica_pids[region], 0
        if pid:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
