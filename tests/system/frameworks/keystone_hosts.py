"""Two hosts with an unmodified Keystone, in two regions that a test can cut apart. They share one SQLite file."""

from __future__ import annotations

import grp
import http.client
import json
import os
import pwd
import signal
import socket
import subprocess
import sys
import sysconfig
import threading
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path

import trio

from tests.pages import TOP, examples
from tests.ports import free_port

LIMIT_S = 240
ONE_WAY_S = 0.04


def install(venv: Path) -> None:
    """Keystone gets an environment of its own, which also sees this one's packages, and so crdtcache."""
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", venv], check=True)
    [packages] = venv.glob("lib/*/site-packages")
    (packages / "outer.pth").write_text(f"import site; site.addsitedir({sysconfig.get_path('purelib')!r})\n")
    command = [venv / "bin/python", "-m", "pip", "install", "-q", "--no-compile", "keystone==30.0.0"]
    subprocess.run(command, check=True, timeout=4 * LIMIT_S)


class Ocean:
    """Relays each of `ports` to its target with a delay. While `is_cut`, bytes vanish, and no side is told."""

    def __init__(self, stack: ExitStack, targets: list[int]) -> None:
        self.ports = [free_port() for _ in targets]
        self.is_cut = False
        self._over = threading.Event()
        thread = threading.Thread(target=trio.run, args=(self._run, targets))
        thread.start()
        stack.callback(thread.join)
        stack.callback(self._over.set)

    async def _run(self, targets: list[int]) -> None:
        async with trio.open_nursery() as nursery:
            for port, target in zip(self.ports, targets, strict=True):
                nursery.start_soon(partial(trio.serve_tcp, partial(self._serve, target), port, host="127.0.0.1"))
            await trio.to_thread.run_sync(self._over.wait)
            nursery.cancel_scope.cancel()

    async def _serve(self, target: int, near: trio.SocketStream) -> None:
        with suppress(OSError):
            async with await trio.open_tcp_stream("127.0.0.1", target) as far, trio.open_nursery() as nursery:
                nursery.start_soon(self._carry, near, far, nursery.cancel_scope)
                nursery.start_soon(self._carry, far, near, nursery.cancel_scope)

    async def _carry(self, source: trio.SocketStream, sink: trio.SocketStream, both: trio.CancelScope) -> None:
        with suppress(trio.BrokenResourceError):
            while (data := await source.receive_some()) and not self.is_cut:
                await trio.sleep(ONE_WAY_S)
                await sink.send_all(data)
        while self.is_cut:  # noqa: ASYNC110 - another thread ends the cut
            await trio.sleep(0.05)
        both.cancel()


class Host:
    """One host, with the manual's configuration. Only its addresses, keys and folder differ from that."""

    def __init__(self, venv: Path, home: Path, listen: int, advertise: int, peer: int) -> None:
        self.home = home
        self._venv = venv
        self._environment = {**os.environ, "PYTHONPATH": str(TOP)}
        self._environment.update(dict.fromkeys(("TMPDIR", "HOME", "OS_KEYSTONE_CONFIG_DIR"), str(home)))
        [text] = examples("docs/frameworks.md", "ini")
        for theirs, ours in {
            "SECRET": "tests-only-4f1c9a7be02d6358a1b7",
            "PICKLE-KEY": "tests-only-7b1a8536d20eb7a9c1f4",
            "10.0.0.2,10.1.0.2": f"127.0.0.1:{peer}",
            "region:eu": f"region:{home.name}",
            "/var/lib/keystone": str(home),
        }.items():
            assert theirs in text
            text = text.replace(theirs, ours)
        text += f"backend_argument = listen:127.0.0.1:{listen}\nbackend_argument = advertise:127.0.0.1:{advertise}\n"
        text += "backend_argument = wait:3\n"  # the machine may be busy
        text += "proxies = tests.system.frameworks.keystone_slow_load.SlowLoad\n"
        for part in ("fernet_tokens", "fernet_receipts", "credential"):
            text += f"[{part}]\nkey_repository = {home.parent}/keys\n"
        text += f"[database]\nconnection = sqlite:///{home.parent}/keystone.db?timeout=30\nsqlite_synchronous = false\n"
        text += "[identity]\npassword_hash_rounds = 4\n"
        text += "[oslo_messaging_notifications]\ndriver = noop\ntransport_url = fake://\n"
        home.mkdir()
        (home / "keystone.conf").write_text(text)

    def manage(self, *arguments: str) -> None:
        command = [self._venv / "bin/keystone-manage", "--config-file", self.home / "keystone.conf", *arguments]
        subprocess.run(command, env=self._environment, check=True, timeout=LIMIT_S)

    def make_database(self) -> None:
        self.manage("db_sync")
        user = pwd.getpwuid(os.getuid()).pw_name
        self.manage("fernet_setup", "--keystone-user", user, "--keystone-group", grp.getgrgid(os.getgid()).gr_name)

    def start(self, stack: ExitStack) -> None:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            self._port = listener.getsockname()[1]
            # Keystone parses the command line as its own, so gunicorn gets its settings from a file.
            settings = {"wsgi_app": "keystone.wsgi.api:application", "bind": f"fd://{listener.fileno()}"}
            settings |= {"threads": 2, "timeout": LIMIT_S, "graceful_timeout": 10}
            (self.home / "gunicorn.conf.py").write_text("".join(f"{k} = {v!r}\n" for k, v in settings.items()))
            command = [self._venv / "bin/python", "-m", "gunicorn"]
            server = subprocess.Popen(command, cwd=self.home, env=self._environment, pass_fds=[listener.fileno()])
        stack.callback(self._stop_replica)
        stack.enter_context(server)
        stack.callback(server.terminate)

    def _stop_replica(self) -> None:
        """The replica process outlives its workers. Its control socket is in this host's folder."""
        code = "from crdtcache.network.control_client import nodes; print(*(node['pid'] for _, node in nodes()))"
        for pid in subprocess.check_output([sys.executable, "-c", code], env=self._environment).split():
            with suppress(ProcessLookupError):
                os.kill(int(pid), signal.SIGKILL)

    def ask(self, method: str, path: str, body: object = None, headers: dict[str, str] | None = None):
        with closing(http.client.HTTPConnection("127.0.0.1", self._port, timeout=LIMIT_S)) as connection:
            headers = {"Content-Type": "application/json", **(headers or {})}
            connection.request(method, f"/v3{path}", body and json.dumps(body), headers)
            response = connection.getresponse()
            response.json = json.loads(response.read() or "null")
            return response

    def log_in(self, project: str = "admin"):
        domain = {"domain": {"id": "default"}}
        identity = {"methods": ["password"], "password": {"user": {"name": "admin", "password": "pw", **domain}}}
        scope = {"project": {"name": project, **domain}}
        response = self.ask("POST", "/auth/tokens", {"auth": {"identity": identity, "scope": scope}})
        assert response.status == 201, response.json
        return response.getheader("X-Subject-Token"), response.json["token"]
