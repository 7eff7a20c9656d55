"""A machine whose units and shell commands run as the files of `crdtcache init --systemd` say."""

import json
import shlex
import signal
import socket
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from tests.system.drill.hosts import START_S, Host, send_signal
from tests.system.drill.recipes import variables_in
from tests.waiting import eventually

CACHE, WEB, JOBS = "shop-cache", "shop", "shop-celery"
# In place of Celery, which would need a broker: a process that uses the cache until it is stopped.
_WORKER = """
import signal, sys, crdtcache
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
with crdtcache.Node.from_env():
    signal.pause()
"""


class Machine(Host):
    """A host with three units. A variable that children inherit stands for the cgroup of a unit."""

    def __init__(self, site):
        super().__init__(site)
        self._mains = {}
        self._file = self._root / "shop.env"
        self._file.write_text(site.recipe.file)
        self.configure(**self._variables())
        self._wrapper = self._root / "shop-run"
        script = site.recipe.wrapper.replace("/etc/shop.env", str(self._file)).replace("/opt/shop/.venv", sys.prefix)
        self._wrapper.write_text(script.replace("/opt/shop", str(site.directory)))
        self._wrapper.chmod(0o755)
        self._manager = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._manager.bind(str(self._root / "notify"))
        self._manager.settimeout(START_S)
        (self._root / "notify").chmod(0o666)

    def configure(self, **variables):
        with self._file.open("a") as file:
            file.writelines(f"{name}='{value}'\n" for name, value in variables.items() if name != "PATH")

    def start_unit(self, name):
        unit = self._site.recipe.units[name]
        assert unit["EnvironmentFile"] == "/etc/shop.env"
        variables = variables_in(self._file.read_text())
        variables |= {"UNIT": name, "PATH": self._site.variables["PATH"]}
        if unit.get("Type") == "notify":
            variables["NOTIFY_SOCKET"] = self._manager.getsockname()
        program, *arguments = shlex.split(unit["ExecStart"])
        commands = {
            CACHE: ["-m", Path(program).name, *arguments],
            WEB: ["-m", *self._site.recipe.command],
            JOBS: ["-c", _WORKER],
        }
        self._mains[name] = self._spawn([sys.executable, *commands[name]], variables)
        self.server = self._mains.get(WEB)

    def await_cache(self):
        """Wait until the unit of the replica has started."""
        while self._manager.recv(64) != b"READY=1":
            pass

    def restart(self, name):
        units = self._site.recipe.units
        names = [name, *(each for each in units if units[each].get("PartOf") == f"{name}.service")]
        for each in names:
            send_signal(self.pids_of(each), signal.SIGTERM)
        eventually(lambda: not any(map(self.pids_of, names)), self._site.recipe.stop_s)
        for each in names:
            self._mains[each].wait()
            self.start_unit(each)
        if name == CACHE:
            self.await_cache()
        self.await_ready()

    def reload(self):
        command = self._site.recipe.units[WEB]["ExecReload"].removeprefix("/bin/")
        subprocess.run(["/bin/sh", "-c", command], env={"MAINPID": str(self.server.pid)}, check=True)

    def pids_of(self, name):
        found = []
        for pid in self._pids():
            with suppress(OSError):
                if f"UNIT={name}".encode() in Path(f"/proc/{pid}/environ").read_bytes().split(b"\0"):
                    found.append(pid)
        return found

    def shell(self, *command):
        """The output of a command that an operator runs, in a shell without the service's variables."""
        variables = {"PATH": self._site.variables["PATH"]}
        command = [*self._as_service(), self._wrapper, *command]
        return subprocess.run(command, env=variables, check=True, stdout=subprocess.PIPE, text=True).stdout

    def replica_status(self):
        pid = self._mains[CACHE].pid
        return json.loads(self.shell("python", "-m", "crdtcache", "status", "--json", "--node", str(pid)))


def boot(machines):
    for machine in machines:
        machine.plug_in()
        machine.start_unit(CACHE)
    for machine in machines:
        machine.await_cache()
        machine.start_unit(WEB)
        machine.start_unit(JOBS)
    for machine in machines:
        machine.await_ready()
