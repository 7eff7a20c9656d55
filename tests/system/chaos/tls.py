"""What the encryption of links costs: `python -m tests.system.chaos.tls`.

Two processes on loopback, with and without a secret in turn. One writes, the other takes the time when it sees each
write; both clocks are the machine's one monotonic clock. For the join, a relay adds 160 ms in each direction, also to
the three packets that open a connection.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
import time
from contextlib import suppress
from statistics import median, quantiles

import trio

from crdtcache import Node

SECRET = "a7f1c0de5e3b9a4d8c2f6071b3e5d9f2"
DELAY_S = 0.16
ENTRIES = 1_000  # held by the node that is joined
ROWS = {
    "p50": "write to visible, p50, ms",
    "p99": "write to visible, p99, ms",
    "rate": "entries of 100 bytes, 1/s",
    "linked": "join at 320 ms round trip, linked, s",
    "joined": "join at 320 ms round trip, ready, s",
}


def secret_of(kind: str) -> str | None:
    """The secret of a run."""
    return SECRET if kind == "TLS" else None


def reader(kind: str) -> None:
    """Tell when writes are seen."""
    took: list[float] = []
    with Node(listen="127.0.0.1:0", secret=secret_of(kind), maxsize=None) as node:
        for number in range(ENTRIES):
            node["held", number] = "x" * 100
        with node.watch("set", prefix="time") as watch:
            print(node.status()["address"], flush=True)
            for event in watch:
                now = time.monotonic()
                if event.key == "time end":
                    print(json.dumps({"took": took, "end": now}), flush=True)
                    took.clear()
                else:
                    took.append(now - float(str(event.value)))


async def relay(port: str) -> None:
    """Pass everything on, late."""

    async def copy(source: trio.SocketStream, sink: trio.SocketStream, both: trio.Nursery) -> None:
        send, receive = trio.open_memory_channel[tuple[float, bytes]](10_000)

        async def late() -> None:
            async for due, data in receive:
                await trio.sleep_until(due)
                await sink.send_all(data)

        both.start_soon(late)
        while data := await source.receive_some():
            await send.send((trio.current_time() + DELAY_S, bytes(data)))
        both.cancel_scope.cancel()

    async def serve(near: trio.SocketStream) -> None:
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError, BaseExceptionGroup):
            await trio.sleep(2 * DELAY_S)
            async with near, await trio.open_tcp_stream("127.0.0.1", int(port)) as far, trio.open_nursery() as both:
                both.start_soon(copy, near, far, both)
                both.start_soon(copy, far, near, both)

    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    print(f"127.0.0.1:{listeners[0].socket.getsockname()[1]}", flush=True)
    await trio.serve_listeners(serve, listeners)


def started(role: str, argument: str) -> tuple[subprocess.Popen[str], str]:
    """This file in another process, and the address that it tells."""
    command = [sys.executable, "-m", "tests.system.chaos.tls", "--role", role, argument]
    process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
    assert process.stdout is not None
    return process, process.stdout.readline().strip()


def measure(kind: str, seconds: float, writes: int) -> dict[str, float]:
    """All rows of one run."""
    other, address = started("reader", kind)
    assert other.stdout is not None
    middle, far = started("relay", address.rpartition(":")[2])
    found = {}
    try:
        Node(listen=None, secret=secret_of(kind)).start().close()  # imports, and makes the keys of the secret
        began = time.monotonic()
        with Node(far, listen=None, secret=secret_of(kind)) as node:
            while not any(peer.connected for peer in node.peers):
                time.sleep(0.001)
            found["linked"] = time.monotonic() - began
            node.wait_ready()
            found["joined"] = time.monotonic() - began
            assert node["held", ENTRIES - 1]
        with Node(address, listen=None, secret=secret_of(kind), maxsize=None) as node:
            node.wait_ready()
            end = time.monotonic() + seconds
            while time.monotonic() < end:
                node[f"time {time.monotonic()}"] = time.monotonic()
                time.sleep(0.005)
            node["time end"] = 1
            took = [1_000 * each for each in json.loads(other.stdout.readline())["took"]]
            found |= {"p50": median(took), "p99": quantiles(took, n=100)[-1]}
            began = time.monotonic()
            for number in range(writes):
                node[number] = "x" * 100
            node["time end"] = 2
            found["rate"] = writes / (json.loads(other.stdout.readline())["end"] - began)
    finally:
        for process in (other, middle):
            process.kill()
            process.communicate()
    return found


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(prog="python -m tests.system.chaos.tls", description=__doc__.partition("\n")[0])
    parser.add_argument("--times", type=int, default=5, help="runs of each kind")
    parser.add_argument("--seconds", type=float, default=4.0, help="of writes, for the latency")
    parser.add_argument("--writes", type=int, default=100_000, help="for the throughput")
    parser.add_argument("--role", nargs=2, help=argparse.SUPPRESS)
    chosen = parser.parse_args()
    if chosen.role:
        role, argument = chosen.role
        reader(argument) if role == "reader" else trio.run(relay, argument)
        return
    runs: dict[str, list[dict[str, float]]] = {"plain": [], "TLS": []}
    for _ in range(chosen.times):
        for kind, results in runs.items():
            results.append(measure(kind, chosen.seconds, chosen.writes))
    print(f"{'':38} {'plain':>9} {'TLS':>9} {'ratio':>6}")
    for row, name in ROWS.items():
        plain, encrypted = (median(run[row] for run in results) for results in runs.values())
        ratio = median(b[row] / a[row] for a, b in zip(runs["plain"], runs["TLS"], strict=True))
        print(f"{name:38} {plain:9,.2f} {encrypted:9,.2f} {ratio:6.2f}")


if __name__ == "__main__":
    main()
