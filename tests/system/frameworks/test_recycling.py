"""One host without a disk keeps its sessions through recycled workers, a reload, and a request that keeps the GIL.

`python -m tests.system.frameworks.test_recycling 10000` is the long run. It also prints how long lookups took.
"""

import http.client
import signal
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest

from tests.system.followers.support import replicas_in
from tests.system.frameworks.stage import Host
from tests.waiting import eventually

APP = "tests.system.frameworks.app_sessions"
# A worker that is just starting misses the last SIGTERM, and gunicorn then waits for the whole graceful timeout.
GUNICORN = f"gunicorn -w 2 -b 127.0.0.1:PORT --timeout 120 --graceful-timeout 5 --max-requests LIMIT {APP}:wsgi -k "
SERVERS = {
    "sync": GUNICORN + "sync",
    "gthread": GUNICORN + "gthread --threads 4 --preload",
    "gevent": GUNICORN + "gevent",
    # Its supervisor waits for the whole health check if it pings a worker that is just ending.
    "uvicorn": f"uvicorn --workers 2 --port PORT --timeout-worker-healthcheck 20 --limit-max-requests LIMIT {APP}:asgi",
}


def visit(server, requests, stall_s):
    """The answers to so many lookups of sessions, and those that came while a worker kept the GIL.

    The lookups go on until new workers have answered for every session.
    """
    command = SERVERS[server].replace("LIMIT", str(max(40, requests // 8))).split()
    with tempfile.TemporaryDirectory() as folder:
        variables = {"TMPDIR": folder, "CRDTCACHE_ONE_COPY_PER_HOST": "process", "PYTHONWARNINGS": "ignore"}
        with Host(command, folder=Path(folder), PYTHONDEVMODE="", **variables) as host, ThreadPoolExecutor(4) as pool:

            def ask(path, **query):
                def answer():
                    with suppress(OSError, http.client.HTTPException):  # a worker that ends drops new connections
                        return [host.ask(path, **query)]

                return eventually(answer)[0]

            keys = [ask("log_in")["key"] for _ in range(10)]

            def look_up(count):
                return list(pool.map(lambda number: ask("me", key=keys[number % len(keys)]), range(count)))

            answers = look_up(requests // 2)
            host.process.send_signal(signal.SIGHUP)
            answers += look_up(requests // 2)
            former = {answer["pid"] for answer in answers}

            def only_new_workers_answer():  # a worker may serve for seconds after its limit, or after the signal
                answers.extend(latest := look_up(len(keys)))
                return former.isdisjoint(answer["pid"] for answer in latest)

            eventually(only_new_workers_answer)
            stalled, meanwhile = pool.submit(ask, "keep_gil", seconds=str(stall_s)), []
            while not stalled.done():
                meanwhile += look_up(3)
            host.process.terminate()
            host.process.wait(60)
        eventually(lambda: not replicas_in(Path(folder)))
    return answers + meanwhile, meanwhile


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="it finds replicas in /proc")
@pytest.mark.parametrize("server", ["gevent", "uvicorn"])
def test_no_session_is_lost(server):
    answers, _ = visit(server, 100, 1)
    assert {answer["user"] for answer in answers} == {"Ada"}


if __name__ == "__main__":
    for name in sys.argv[2:] or SERVERS:
        found, during = visit(name, int(sys.argv[1]), 10)
        lost = sum(each["user"] is None for each in found)
        times = sorted(each["ms"] for each in during if not each["first"])
        print(
            f"{name}: {lost} of {len(found)} sessions lost in {len({each['pid'] for each in found})} workers; "
            f"{len(times)} lookups in the stall: median {times[len(times) // 2]:.1f} ms, longest {times[-1]:.1f} ms; "
            f"with the start of a worker's node: {max(each['ms'] for each in found):.0f} ms",
            flush=True,
        )
