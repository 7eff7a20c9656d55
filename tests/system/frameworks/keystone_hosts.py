"""Two controllers with Keystone and Placement, in regions that a test can cut apart. Keystone has one database."""

import grp
import http.client
import json
import os
import pwd
import re
import shlex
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

PACKAGES = ("keystone==30.0.0", "openstack-placement==16.0.0", "keystonemiddleware==14.0.0")
# Keystone's pysaml2 asks for releases of these that cannot be imported on Python 3.15.
FOR_THIS_PYTHON = ("xmlschema==4.3.2", "elementpath==5.1.4")
PAGE = "docs/frameworks.md"
LIMIT_S = 240
ONE_WAY_S = 0.04


def install(venv: Path) -> None:
    """Keystone gets an environment of its own, which also sees this one's packages, and so crdtcache."""
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", venv], check=True)
    [packages] = venv.glob("lib/*/site-packages")
    (packages / "outer.pth").write_text(f"import site; site.addsitedir({sysconfig.get_path('purelib')!r})\n")
    command = [venv / "bin/python", "-m", "pip", "install", "-q", "--no-compile"]
    subprocess.run([*command, *PACKAGES], check=True, timeout=4 * LIMIT_S)
    subprocess.run([*command, "--no-deps", *FOR_THIS_PYTHON], check=True, timeout=LIMIT_S)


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
        for name in ("TMPDIR", "HOME", "OS_KEYSTONE_CONFIG_DIR", "OS_PLACEMENT_CONFIG_DIR"):
            self._environment[name] = str(home)
        self._listen = f"127.0.0.1:{listen}"
        self._advertise = f"127.0.0.1:{advertise}"
        self._peer = f"127.0.0.1:{peer}"
        self._processes: list[subprocess.Popen] = []
        self._ports: dict[str, int] = {}
        self._for_all, for_keystone, self._filter = map(self._filled, examples(PAGE, "ini"))
        text = self._for_all + for_keystone
        text += "backend_argument = wait:3\n"  # the machine may be busy
        text += "proxies = tests.system.frameworks.keystone_slow_load.SlowLoad\n"
        for part in ("fernet_tokens", "fernet_receipts", "credential"):
            text += f"[{part}]\nkey_repository = {home.parent}/keys\n"
        text += f"[database]\nconnection = sqlite:///{home.parent}/keystone.db?timeout=30\nsqlite_synchronous = false\n"
        text += "[identity]\npassword_hash_rounds = 4\n"
        text += "[oslo_messaging_notifications]\ndriver = noop\ntransport_url = fake://\n"
        home.mkdir()
        (home / "keystone.conf").write_text(text)

    def _filled(self, text: str) -> str:
        for theirs, ours in {
            ":SECRET": ":tests-only-4f1c9a7be02d6358a1b7",
            "PICKLE-KEY": "tests-only-7b1a8536d20eb7a9c1f4",
            "10.0.0.2,10.0.0.3,10.1.0.2": self._peer,
            "10.0.0.2,10.0.0.3": self._listen,
            "=eu": f"={self.home.name}",
            "/var/lib": str(self.home),
        }.items():
            text = text.replace(theirs, ours)
        assert not re.search(r"\b10\.\d+\.\d+\.\d+", text)
        return text

    def manage(self, *arguments: str) -> None:
        command = [self._venv / "bin/keystone-manage", "--config-file", self.home / "keystone.conf", *arguments]
        subprocess.run(command, env=self._environment, check=True, timeout=LIMIT_S)

    def make_database(self) -> None:
        self.manage("db_sync")
        user = pwd.getpwuid(os.getuid()).pw_name
        self.manage("fernet_setup", "--keystone-user", user, "--keystone-group", grp.getgrgid(os.getgid()).gr_name)

    def start_replica(self, stack: ExitStack) -> None:
        [text] = examples(PAGE, "sh")
        variables = dict(word.split("=", 1) for word in shlex.split(self._filled(text)))
        variables |= {"CRDTCACHE_LISTEN": self._listen, "CRDTCACHE_ADVERTISE": self._advertise}
        stack.callback(self.kill)
        self._run(["crdtcache", "serve"], variables)

    def start_keystone(self) -> None:
        self._serve("keystone", "keystone.wsgi.api:application")

    def _authtoken(self, keystone: Host) -> str:
        url = f"http://127.0.0.1:{keystone._ports['keystone']}/v3"
        options = {"auth_type": "admin_token", "endpoint": url, "token": keystone.log_in()[0]}
        options |= {"www_authenticate_uri": url}
        return "".join(f"{name} = {value}\n" for name, value in options.items())

    def start_placement(self, keystone: Host) -> None:
        text = f"{self._for_all}[keystone_authtoken]\n{self._authtoken(keystone)}"
        text += f"[placement_database]\nconnection = sqlite:///{self.home}/placement.db\nsync_on_startup = true\n"
        (self.home / "placement.conf").write_text(text)
        self._serve("placement", "placement.wsgi.api:application")

    def start_paste_pipeline(self, keystone: Host) -> None:
        """A service without `use_oslo_cache`: a file behind keystonemiddleware and the manual's filter."""
        text = self._filter + "[pipeline:main]\npipeline = crdtcache authtoken files\n"
        text += f"[app:files]\nuse = egg:Paste#static\ndocument_root = {self.home}\n"
        text += "[filter:authtoken]\npaste.filter_factory = keystonemiddleware.auth_token:filter_factory\n"
        text += "cache = crdtcache\n" + self._authtoken(keystone)
        (self.home / "api-paste.ini").write_text(text)
        (self.home / "resource_providers").write_text("[]")
        self._serve("paste", f"paste.deploy:loadapp('config:{self.home}/api-paste.ini')")

    def _serve(self, service: str, app: str) -> None:
        folder = self.home / f"run-{service}"
        folder.mkdir()
        with socket.create_server(("127.0.0.1", 0)) as listener:
            self._ports[service] = listener.getsockname()[1]
            # Keystone parses the command line as its own, so gunicorn gets its settings from a file.
            settings = {"wsgi_app": app, "bind": f"fd://{listener.fileno()}", "threads": 2, "timeout": LIMIT_S}
            settings |= {"accesslog": str(folder / "log"), "access_log_format": "%({x-subject-token}i)s"}
            (folder / "gunicorn.conf.py").write_text("".join(f"{k} = {v!r}\n" for k, v in settings.items()))
            self._run(["gunicorn"], {}, cwd=folder, pass_fds=[listener.fileno()])

    def _run(self, module: list[str], variables: dict[str, str], **more) -> None:
        command = [self._venv / "bin/python", "-m", *module]
        self._processes.append(subprocess.Popen(command, env=self._environment | variables, process_group=0, **more))

    def kill(self) -> None:
        while self._processes:
            with self._processes.pop() as process, suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)

    def validations(self, tokens: list[str]) -> int:
        """How often this host's Keystone was asked about one of `tokens`."""
        return sum(map((self.home / "run-keystone/log").read_text().count, tokens))

    def ask(self, method: str, path: str, body: object = None, headers: dict[str, str] | None = None):
        return self.request("keystone", method, f"/v3{path}", body, headers)

    def request(self, service: str, method: str, path: str, body: object, headers: dict[str, str] | None):
        with closing(http.client.HTTPConnection("127.0.0.1", self._ports[service], timeout=LIMIT_S)) as connection:
            headers = {"Content-Type": "application/json", **(headers or {})}
            connection.request(method, path, body and json.dumps(body), headers)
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
