"""One unchanged service runs on a laptop without a variable, and on six hosts in three regions with one URL each.

The hosts go through a rolling deploy, a restart of all, and a restart of a region that is cut off. It needs root.
"""

import argparse
import re
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.system.drill.hosts import ISOLATED, Host, Site
from tests.system.drill.recipes import Recipe, variables_in
from tests.system.drill.users import get

_TOP = Path(__file__).parents[3]
_REGIONS = {"eu": "10.0.0.2,10.0.0.3", "us": "10.0.0.4,10.0.0.5", "ap": "10.0.0.6,10.0.0.7"}
_KEYS = 50  # of each host
_GUNICORN = ["gunicorn", "--bind", "0.0.0.0:8000", "--log-level", "warning"]
_UVICORN = ["uvicorn", "--host", "0.0.0.0", "--log-level", "warning"]
_COMMANDS = {
    "django": [*_GUNICORN, "tests.system.drill.one_url:django()"],
    "flask": [*_GUNICORN, "tests.system.drill.one_url:flask()"],
    "fastapi": [*_UVICORN, "--factory", "tests.system.drill.one_url:fastapi"],
}


class RegionalHost(Host):
    """A host whose only setting is the URL of its region. Its folder stands for the one that this URL names."""

    url = ""

    def _variables(self):
        variables = super()._variables()
        own = {name: text for name, text in variables.items() if not name.startswith("CRDTCACHE_")}
        if self.url:
            own["CRDTCACHE_URL"] = self.url.replace("/var/lib/shop-cache", variables["CRDTCACHE_PATH"])
        return own


def _urls():
    regions = [f"{region}={hosts}" for region, hosts in _REGIONS.items()]
    command = [sys.executable, "-m", "crdtcache", "init", "shop", *regions, "--path", "/var/lib/shop-cache"]
    printed = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    return [variables_in(line)["CRDTCACHE_URL"] for line in re.findall(r"(?m)^CRDTCACHE_URL=.*", printed)]


def _start(hosts):
    for host in hosts:
        host.start()
    for host in hosts:
        host.await_ready()


def _stop(hosts):
    with ThreadPoolExecutor(len(hosts)) as pool:
        assert all(pool.map(Host.stop, hosts)), "a host has not stopped in time"


def _cut(ones, others):
    """Let each side send the other's packets to a hardware address that nobody has."""
    for side, far_side in (ones, others), (others, ones):
        for host in side:
            for far in far_side:
                neighbour = f"{far.address} lladdr 02:00:00:00:00:99 nud permanent dev eth0"
                subprocess.run(["ip", "-n", host.name, "neighbour", "replace", *neighbour.split()], check=True)


class Customers:
    """The entries and sessions that no host may lose."""

    def __init__(self, hosts):
        self._cookies = {host.name: get(host, f"/in/{host.name}").cookie for host in hosts}
        for host in hosts:
            for number in range(_KEYS):
                get(host, f"/set/{host.name}-{number}/kept")

    def check(self, hosts, when):
        for host in hosts:
            for name, cookie in self._cookies.items():
                assert get(host, "/me", cookie).text == name, f"{host.name} has lost a session {when}"
                found = get(host, f"/count/{name}/{_KEYS}").text
                assert found == str(_KEYS), f"{host.name} has {found} of the {_KEYS} entries of {name} {when}"
        print(*(host.name for host in hosts), f"- all entries and sessions are there {when}", flush=True)


def _read_own_writes(one, other, times):
    seen = 0
    for turn in range(times):
        writer, reader = (one, other) if turn % 2 else (other, one)
        get(writer, f"/set/name/{turn}")
        seen += get(reader, "/get/name").text == str(turn)
    print(f"{seen} of {times} requests to the other host see the write", flush=True)
    assert seen == times


def drill(site, urls):
    hosts = [RegionalHost(site) for _ in range(6)]
    laptop = RegionalHost(site)
    _start([laptop])
    Customers([laptop]).check([laptop], "on the laptop")
    _stop([laptop])

    for number, host in enumerate(hosts):
        host.url = urls[number // 2]
    _start(hosts)
    customers = Customers(hosts)
    _read_own_writes(*hosts[:2], times=1_000)
    for host in hosts:
        _stop([host])
        _start([host])
        customers.check([host], "in the rolling deploy")
    _stop(hosts)
    _start(hosts)
    customers.check(hosts, "after a restart of all")

    *others, ap1, ap2 = hosts
    _cut([ap1, ap2], others)
    _stop([ap1, ap2])
    began_s = time.monotonic()
    _start([ap1, ap2])
    print(f"the region that is cut off is ready after {time.monotonic() - began_s:.0f} s", flush=True)
    customers.check(hosts, "after a restart of that region")


def run_inside(framework):
    urls = _urls()
    site = Site(Recipe(_COMMANDS[framework], {"CRDTCACHE_URL": urls[0]}, 0, 60), _TOP, has_pods=False)
    try:
        drill(site, urls)
    except Exception:
        for host in site.hosts:
            print(f"---- {host.name}", *host.log.read_text().splitlines()[-15:], sep="\n")
        raise


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("framework", choices=_COMMANDS)
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    chosen = parser.parse_args()
    if chosen.inside:
        run_inside(chosen.framework)
        return
    command = [*ISOLATED, sys.executable, "-m", __spec__.name, chosen.framework, "--inside"]
    sys.exit(subprocess.run(["setpriv", "--pdeathsig", "KILL", *command], check=False).returncode)


if __name__ == "__main__":
    main()
