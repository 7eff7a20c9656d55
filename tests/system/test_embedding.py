"""A node inside another program: its workers, signals and exit, and hosts such as gevent and uWSGI."""

import signal
import socket
import subprocess
import sys
import textwrap
import time

import pytest

from crdtcache import Node
from tests.extras import without_warnings
from tests.ports import free_port
from tests.unit.demo.test_cli import VERSION

LOCAL = "127.0.0.1:0"


def script(code: str, *, limit_s: float = 120.0) -> str:
    command = [sys.executable, "-X", "dev", "-W", "error", "-c", textwrap.dedent(code)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=limit_s, check=False)
    assert (done.returncode, without_warnings(done.stderr)) == (0, "")
    return done.stdout.strip()


def test_workers_of_one_host_share_what_they_have_though_only_one_has_the_port(monkeypatch):
    port = free_port()
    for room in ("network.connecting.tcp_sockets", "config.addresses"):
        monkeypatch.setattr(f"crdtcache.{room}.DEFAULT_PORT", port)
    with Node(["localhost"]) as first, Node(["localhost"]) as second, Node(["localhost"]) as third:
        workers = [first, second, third]
        assert first.status()["address"] == f"127.0.0.1:{port}"
        assert len({worker.status()["address"] for worker in workers}) == 3
        assert all(worker.wait_ready(min_peers=2) for worker in workers)


def test_a_process_that_forgets_to_close_ends_clean_and_soon():
    last_line = script("""
        import time
        from crdtcache import Node
        node = Node(["127.0.0.1:1"], listen="127.0.0.1:0").start()
        node.cached(key="a")(lambda: 1)()  # an unsent result fails no process, unlike an unsent change
        print(time.monotonic())
    """)
    assert time.monotonic() - float(last_line) < 8  # it waits for less than a second, and the timeout is ten


@pytest.mark.skipif(sys.platform != "linux", reason="epoll is Linux's")
def test_without_epoll_as_under_gevent_start_names_the_way_out():
    assert "crdtcache serve" in script("""
        import select
        del select.epoll
        from crdtcache import ConfigError, Node
        node = Node()
        node["a"] = 1
        try:
            node.start()
        except ConfigError as error:
            print(error, node["a"])
    """)


def test_in_the_master_of_gunicorn_with_gevent_start_names_the_way_out():
    assert "choose -k gthread" in script("""
        import sys
        sys.modules["gunicorn.workers.ggevent"] = sys  # gunicorn imports it before the app, and patches after the fork
        from crdtcache import ConfigError, Node
        try:
            Node().start()
        except ConfigError as error:
            print(error)
    """)


@pytest.mark.parametrize(
    ("options", "state"),
    [
        ({"lazy": True}, "run it with --py-call-uwsgi-fork-hooks, or with --lazy-apps"),
        ({"py-call-uwsgi-fork-hooks": True}, "started"),
        ({"py-call-uwsgi-fork-hooks": True, "mule": b"mule.py"}, "run it with --lazy-apps"),
    ],
    ids=["without", "hooks", "mules"],
)
def test_in_the_master_of_uwsgi_start_names_the_option_without_which_workers_hang(options, state):
    assert state in script(f"""
        import os, sys, types
        sys.modules["uwsgi"] = types.SimpleNamespace(masterpid=os.getpid, opt={options!r})
        from crdtcache import ConfigError, Node
        try:
            Node(listen="127.0.0.1:0").start().close()
            print("started")
        except ConfigError as error:
            print(error)
    """)


def test_ctrl_c_is_the_applications_own():
    before = signal.getsignal(signal.SIGINT), signal.getsignal(signal.SIGTERM)
    with Node(listen=LOCAL):
        assert (signal.getsignal(signal.SIGINT), signal.getsignal(signal.SIGTERM)) == before
    code = """
        import os, signal, time
        from crdtcache import Node
        with Node(listen="127.0.0.1:0") as node:
            try:
                os.kill(os.getpid(), signal.SIGINT)
                time.sleep(10)
            except KeyboardInterrupt:
                print("interrupted", node.running)
    """
    assert script(code) == "interrupted True"


def test_dead_peers_delay_no_start_and_no_wildcard_is_advertised():
    with (
        socket.create_server(("127.0.0.1", 0)) as silent,
        Node([f"127.0.0.1:{silent.getsockname()[1]}", "127.0.0.1:1"], listen="0.0.0.0:0", insecure=True) as node,
    ):
        assert not node.status()["ready"]  # the start did not wait for the end of the calls
        assert not node.status()["advertise"].startswith(("0.0.0.0", "["))


def test_a_program_without_it_does_not_load_it():
    code = "import sys; from crdtcache import Node; Node().get_or_set('a', int); print('opentelemetry' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout == "False\n"


def test_neither_import_nor_constructor_loads_trio_or_asyncio():
    code = (
        "import sys, crdtcache\n"
        "node = crdtcache.Node(['127.0.0.1:1'], thread=False); node['a'] = 1; len(node)\n"
        "node.cached(lambda x: x)(1); repr(node)\n"
        "print([name for name in ('trio', 'asyncio') if name in sys.modules])"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout.strip()) == (0, "[]")


def test_the_module_runs_too_and_loads_no_trio_for_it():
    code = """if True:
        import sys
        from crdtcache.cli.commands import main
        try:
            main(["--version"])
        except SystemExit:
            print("trio" in sys.modules)
    """
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True, timeout=60)
    assert done.stdout.splitlines() == [VERSION, "False"]
    done = subprocess.run(
        [sys.executable, "-m", "crdtcache", "--version"], capture_output=True, text=True, check=True, timeout=60
    )
    assert done.stdout == f"{VERSION}\n"
