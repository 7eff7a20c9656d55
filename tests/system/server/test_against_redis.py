"""The port answers as Redis does. `answers.txt` has commands with the replies of Redis 7.0.

If redis-server is installed, random commands are sent to both, and the recorded answers are compared with its own.
`python -m tests.system.server.test_against_redis` writes them again.
"""

import shutil
import subprocess
import time
from contextlib import contextmanager
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from crdtcache.server.redis.protocol import split_line
from tests.extras import missing
from tests.ports import free_port
from tests.system.server.redis_commands import commands, comparable
from tests.system.server.support import Peer, door

ANSWERS = Path(__file__).with_name("answers.txt")


@contextmanager
def redis_server():
    """The port of a real Redis server that keeps nothing on disk."""
    if shutil.which("redis-server") is None:
        missing("redis-server is not installed")
    port = free_port()
    options = ["--bind", "127.0.0.1", "--save", "", "--appendonly", "no"]
    process = subprocess.Popen(["redis-server", "--port", str(port), *options], stdout=subprocess.DEVNULL)
    try:
        for _ in range(6_000):
            try:
                Peer(port).socket.close()
                break
            except ConnectionRefusedError:
                time.sleep(0.01)
        yield port
    finally:
        process.terminate()
        process.wait(10)


def recorded() -> list[tuple[str, str]]:
    lines = [line for line in ANSWERS.read_text().splitlines() if line and not line.startswith("#")]
    return [(lines[at].removeprefix("> "), lines[at + 1]) for at in range(0, len(lines), 2)]


def shown(peer: Peer, line: str) -> str:
    command = split_line(line.encode())
    return repr(comparable(command, peer.ask(*command)))


def test_each_recorded_command_gets_the_recorded_answer():
    with door() as (_, port), Peer(port) as peer:
        assert [(line, shown(peer, line)) for line, _ in recorded()] == recorded()


@pytest.mark.filterwarnings("ignore:Do not use the `random` module")  # the thread of the node does, for its jitter
def test_random_commands_get_the_answers_of_a_real_server():
    @settings(max_examples=60, deadline=None)
    @given(st.lists(commands, max_size=25))
    def compare(asked):
        replies = []
        for peer in (real, own):
            peer.ask("RESET")
            peer.ask("FLUSHALL")
            answers = zip(asked, peer.ask_all(asked), strict=True)
            replies.append([(command, comparable(command, reply)) for command, reply in answers])
        assert replies[1] == replies[0]

    with redis_server() as other, door() as (_, port), Peer(other) as real, Peer(port) as own:
        compare()


def main() -> None:
    """Write the answers of a real server into `answers.txt`."""
    lines = []
    with redis_server() as port, Peer(port) as peer:
        for line in ANSWERS.read_text().splitlines():
            if line.startswith("#") or not line:
                lines.append(line)
            elif line.startswith("> "):
                lines += [line, shown(peer, line.removeprefix("> "))]
    ANSWERS.write_text("\n".join(lines) + "\n")


if __name__ == "__main__":
    main()
