"""Followers in the process of the test, and processes with a node that compute what the test tells them."""

import json
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from pathlib import Path
from types import TracebackType
from typing import Any, Self

import trio

from crdtcache import Node
from crdtcache.testing.proxy import Relay
from tests.ports import free_port
from tests.waiting import eventually

__all__ = ["Worker", "address_of", "distant", "eventually", "following", "led", "replicas_in", "upstream_of"]

PROGRAM = """
import json, os, sys, time
from crdtcache import Node
cache = Node(**json.loads(sys.argv[1])).start()
for line in sys.stdin:
    try:
        print(json.dumps(eval(line)), flush=True)
    except Exception as error:
        print(json.dumps({"raised": repr(error)}), flush=True)
cache.close()
"""


class Worker:
    """A process with a node. Processes with the same folder `host` take each other for processes of one host.

    `inside`: a command that runs the process, such as `unshare`.
    """

    def __init__(self, host: Path, *peers: str, inside: Sequence[str] = (), **settings: Any) -> None:
        listen = f"127.0.0.1:{free_port()}"  # others go on calling their seed after it was killed
        arguments = {"peers": list(peers) or None, "listen": listen, "one_copy_per_host": True, **settings}
        command = [*inside, sys.executable, "-c", PROGRAM, json.dumps(arguments)]
        streams = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        self.process = subprocess.Popen(command, env={"TMPDIR": str(host)}, **streams)

    def __call__(self, expression: str) -> Any:
        """The value of a Python expression there, in which `cache` is the node."""
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        print(expression, file=self.process.stdin, flush=True)
        return json.loads(self.process.stdout.readline())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, tb: TracebackType | None) -> None:
        self.process.kill()
        self.process.communicate()

    def freeze(self) -> None:
        """SIGSTOP. Its other threads go on until one has taken the signal, so this waits until all stand still."""
        self.process.send_signal(signal.SIGSTOP)
        os.waitpid(self.process.pid, os.WUNTRACED)

    @property
    def address(self) -> str:
        """Where it listens."""
        return str(self("cache.status()['address']"))

    @property
    def role(self) -> str:
        """Its part in sharing the copy."""
        return str(self("cache.status()['host']['role']"))


def replicas_in(folder: Path) -> list[int]:
    """The pids of the replica processes whose TMPDIR is in `folder`. Linux only."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            is_replica = b"crdtcache replica-" in (process / "cmdline").read_bytes()
            if is_replica and f"TMPDIR={folder}".encode() in (process / "environ").read_bytes():
                found.append(int(process.name))
    return found


def address_of(node: Node) -> str:
    """Where a replica listens."""
    return str(node.status()["address"])


def upstream_of(node: Node) -> str:
    """The name of the replica that `node` follows; "" without one."""
    return str((node.status()["host"] or {}).get("full_node", ""))


@contextmanager
def following(*peers: str, **settings: Any) -> Iterator[Node]:
    """A ready follower."""
    with Node(list(peers), follow=True, control=False, **settings) as follower:
        assert follower.wait_ready(20)
        yield follower


@contextmanager
def led(**settings: Any) -> Iterator[tuple[Node, Node]]:
    """A replica, and a ready follower of it that has these `settings`."""
    with Node(listen="127.0.0.1:0", control=False) as replica, following(address_of(replica), **settings) as follower:
        yield replica, follower


@contextmanager
def distant(address: str, delay_s: float, bits_per_second: float = 0) -> Iterator[str]:
    """Another address of a replica without a secret, at which each byte takes `delay_s` in each direction."""
    name, _, port = address.rpartition(":")
    # Two places give each direction its own bottleneck. In a shared one, keepalives would wait behind the peer's data.
    places = {"caller": "default", "far": "far"}
    relay = Relay(places, field="region", target=lambda _: (name, int(port)), delay=lambda *_: delay_s)
    if bits_per_second:
        relay.throttle(lambda *_: True, bits_per_second)
    opened: Future[tuple[int, Callable[[], None]]] = Future()

    async def carry() -> None:
        async with trio.open_nursery() as nursery:
            ports, token = await relay.listen(nursery), trio.lowlevel.current_trio_token()
            opened.set_result((ports["far"], lambda: token.run_sync_soon(nursery.cancel_scope.cancel)))

    thread = threading.Thread(target=trio.run, args=(carry,), daemon=True)
    thread.start()
    own_port, end = opened.result(20)
    try:
        yield f"127.0.0.1:{own_port}"
    finally:
        end()
        thread.join()
