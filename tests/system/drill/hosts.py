"""Hosts in namespaces, whose service is started, signalled and killed as Kubernetes or systemd would.

The drill itself is the first process of its own PID, mount and network namespaces. So nothing here reaches the machine,
and all of it ends with the drill.
"""

import os
import signal
import stat
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

from crdtcache.config.env_and_url import from_url
from tests.system.drill.users import request

USER = 65_534
MAXSIZE = 600
ISOLATED = ["unshare", "--net", "--mount", "--pid", "--fork", "--mount-proc", "--kill-child"]
START_S = 180
_ENTER = 'hostname "$1" && shift && exec "$@"'


def _run(*command):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def _ip(arguments):
    return _run("ip", *arguments.split())


def _build_image(directories):
    """Show these directories to the service's user. A private directory above them is covered by an empty one."""
    handles = {directory: os.open(directory, os.O_PATH) for directory in sorted(directories)}
    for directory, handle in handles.items():
        for parent in reversed(directory.parents):
            if parent.exists() and not parent.stat().st_mode & stat.S_IXOTH:
                _run("mount", "-t", "tmpfs", "-o", "mode=755", "image", parent)
        if not directory.exists():
            directory.mkdir(parents=True)
            _run("mount", "--no-canonicalize", "--bind", f"/proc/{os.getpid()}/fd/{handle}", directory)
        os.close(handle)


class Site:
    """What all hosts share: the network, the name server, the image and the variables."""

    def __init__(self, recipe, checkout, *, has_pods):
        assert os.getpid() == 1, "the drill changes mounts and interfaces, so it needs namespaces of its own"
        os.umask(0o022)
        self.recipe = recipe
        self.has_pods = has_pods
        self.hosts = []
        self.directory = Path("/run")
        self.settings = from_url(recipe.variables["CRDTCACHE_URL"])
        self.variables = {
            **recipe.variables,
            "CRDTCACHE_MAXSIZE": str(MAXSIZE),
            "PYTHONPATH": str(checkout),
            "PATH": os.environ["PATH"],
        }
        _run("mount", "-t", "tmpfs", "-o", "mode=755", "drill", self.directory)
        for name, text in (("hosts", ""), ("host.conf", "multi on\n"), ("nsswitch.conf", "hosts: files\n")):
            (self.directory / name).write_text(text)
            _run("mount", "--bind", self.directory / name, f"/etc/{name}")
        _build_image({Path(sys.base_prefix), Path(sys.prefix), Path(__file__).parents[3], checkout})
        _ip("link add name switch type bridge")
        _ip("address add 10.0.0.1/24 dev switch")
        _ip("link set switch up")

    def publish(self):
        """Give the name in the URL the addresses of all pods with a replica, ready or not."""
        lines = ["127.0.0.1 localhost", *(f"{host.address} {host.name}" for host in self.hosts)]
        if self.has_pods:
            name = self.settings["peers"].partition(":")[0]
            lines += [f"{host.address} {name}" for host in self.hosts if host.server and host.is_in_service]
        with (self.directory / "hosts").open("r+") as file:  # in one write, so that no lookup finds it empty
            file.write("\n".join(lines).ljust(2_000, "\n"))


class Host:
    """A pod or a machine, with an address and a disk."""

    def __init__(self, site):
        number = len(site.hosts) + 2
        self.name = f"host{number}"
        self.address = f"10.0.0.{number}"
        self.server = None
        self.recipe = site.recipe
        self.is_in_service = "CRDTCACHE_FOLLOW" not in site.variables  # the headless service of the URL
        self._site = site
        self._root = site.directory / self.name
        self._state = f"{self._root}{site.settings['path']}"
        self.log = self._root / "log"
        for directory in (Path(self._state), self._root / "tmp"):
            directory.mkdir(0o700, parents=True)
            os.chown(directory, USER, USER)
        _ip(f"netns add {self.name}")
        _ip(f"link add name {self.name} type veth peer name eth0 netns {self.name}")
        _ip(f"link set {self.name} master switch up")
        _ip(f"-n {self.name} address add {self.address}/24 dev eth0")
        _ip(f"-n {self.name} link set eth0 up")
        _ip(f"-n {self.name} link set lo up")
        site.hosts.append(self)

    def start(self):
        """Start the server. In a pod it is the first process, whose end kills all others."""
        self.server = self._spawn([sys.executable, "-m", *self.recipe.command], self._variables())
        self._site.publish()

    def _as_service(self):
        command = ["nsenter", f"--net=/run/netns/{self.name}", "unshare", "--uts"]
        if self._site.has_pods:
            command += ["--pid", "--fork", "--mount-proc"]
        command += ["sh", "-c", _ENTER, "sh", self.name]
        return [*command, "setpriv", f"--reuid={USER}", f"--regid={USER}", "--clear-groups"]

    def _variables(self):
        temporary = str(self._root / "tmp")
        return {**self._site.variables, "CRDTCACHE_PATH": self._state, "TMPDIR": temporary, "HOME": temporary}

    def _spawn(self, command, variables):
        with self.log.open("a") as log:
            command = [*self._as_service(), *command]
            return subprocess.Popen(command, env=variables, cwd=self._site.directory, stdout=log, stderr=log)

    def await_ready(self):
        end_s = time.monotonic() + START_S
        while time.monotonic() < end_s and self.server.poll() is None:
            with suppress(OSError):
                if request(self, "/readyz").status == 200:
                    return
            time.sleep(0.3)
        raise AssertionError(f"{self.name} has not become ready")

    def stop(self):
        """Send SIGTERM, to a pod's first process or to all of a unit. Returns whether they have ended in time."""
        time.sleep(self.recipe.pre_stop_s)
        pids = self._pids()
        if self._site.has_pods:
            pids = [min(pid for pid in pids if pid != self.server.pid)]
        send_signal(pids, signal.SIGTERM)
        end_s = time.monotonic() + self.recipe.stop_s
        while (left := self._pids()) and time.monotonic() < end_s:
            time.sleep(0.2)
        self._end()
        return not left

    def power_off(self):
        """Lose the host. Its peers get no packet that would tell them."""
        self.unplug()
        self._end()

    def plug_in(self):
        _ip(f"link set {self.name} up")
        _ip("neighbour flush all")
        self._site.publish()

    def unplug(self):
        _ip(f"link set {self.name} down")

    def _end(self):
        while pids := self._pids():
            send_signal(pids, signal.SIGKILL)
            time.sleep(0.05)
        self.server.wait()
        self.server = None
        self._site.publish()

    def _pids(self):
        return [int(pid) for pid in _ip(f"netns pids {self.name}").split()]


def send_signal(pids, number):
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, number)
