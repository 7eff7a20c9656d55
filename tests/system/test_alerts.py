"""The shipped alerts in a real Prometheus: each fault fires its own, and a rolling deploy fires none.

All faults run side by side, each as a job of its own. Of the rules, only the `for` is shortened.
"""

import json
import os
import re
import shutil
import socket
import subprocess
import sys
import threading
import time
import urllib.parse
import urllib.request
from contextlib import ExitStack, suppress
from importlib.resources import files

import pytest

from crdtcache import Node, Tuning
from crdtcache.telemetry.conditions import KINDS
from crdtcache.testing import LocalCluster
from tests.extras import missing
from tests.ports import free_port
from tests.waiting import LIMIT_S, eventually

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="hosts are addresses in 127/8")]

RULES = files("crdtcache.contrib").joinpath("prometheus_rules.yml").read_text()
FASTER = 20
ANY_PORT = "127.0.0.1:0"
EXPECTED = {
    "host": "CrdtcacheCutOff",
    "region": "CrdtcacheRegionCutOff",
    "secret": "CrdtcacheRefused",
    "link": "CrdtcacheLagging",
    "disk": "CrdtcacheDiskFailing",
    "memory": "CrdtcacheMemory",
}


@pytest.fixture
def prometheus():
    if not (shutil.which("prometheus") and shutil.which("promtool")):
        missing("needs Prometheus: apt-get install prometheus")


class Faults:
    """Each method causes one fault, and returns the node to scrape."""

    def __init__(self, running, folder):
        self.running, self.folder = running, folder

    def node(self, *peers, **settings):
        settings = {"listen": ANY_PORT, "http": ANY_PORT, "control": False, **settings}
        return self.running.enter_context(Node(list(peers) or None, **settings))

    def host(self):
        here, firewalled = f"127.0.1.1:{free_port()}", f"127.0.2.1:{free_port()}"
        return [self.node(here, firewalled, listen=here) for _worker in range(2)][0]  # noqa: RUF015 - both must run

    def region(self):
        """Each stall of this busy process restarts the failure detector, which by default needs half a minute."""
        settings = {"http": ANY_PORT, "control": False, "tuning": Tuning(probe_remote_ms=1_000, suspect_ms=500)}
        cluster = self.running.enter_context(LocalCluster(4, regions=["eu", "us"], **settings))
        cluster.cut("eu", "us")
        return cluster[0]

    def secret(self):
        seed = self.node(secret="pXq3mV8s0LrT5yKd9WbN2cZh7GfA4eJu")
        return self.node(seed.status()["address"], secret="pXq3mV8s0LrT5yKd9WbN2cZh7GfA4eJv")

    def link(self):
        """The writer advertises the thin link. So a reader that redials after a stall finds no faster way."""
        port = free_port()
        thin = self.thin_link_to(port)
        writer = self.node(region="eu", listen=f"127.0.0.1:{port}", advertise=thin)
        reader = self.node(thin, region="us", listen=None)
        assert reader.wait_ready(60)
        writer.set_many({number: os.urandom(500) for number in range(18_000)})  # three minutes of that link
        return writer

    def thin_link_to(self, port):
        """Another address of that port, at 50 kB/s for each connection."""
        listener = self.running.enter_context(socket.create_server(("127.0.0.1", 0)))

        def carry(source, target):
            with suppress(OSError):
                while data := source.recv(2_500):
                    target.sendall(data)
                    time.sleep(len(data) / 50_000)

        def serve():
            with suppress(OSError), listener.accept()[0] as caller, socket.socket() as called:
                threading.Thread(target=serve, daemon=True).start()  # for the next connection
                called.connect(("127.0.0.1", port))
                threading.Thread(target=carry, args=(called, caller), daemon=True).start()
                carry(caller, called)

        threading.Thread(target=serve, daemon=True).start()
        return f"127.0.0.1:{listener.getsockname()[1]}"

    def disk(self):
        node = self.node(path=self.folder / "disk")
        shutil.rmtree(self.folder / "disk")
        (self.folder / "disk").touch()  # no folder can be made there any more
        return node

    def memory(self):
        """A node with `durability="safe"` cannot follow the larger one, so it holds all keys."""
        large = self.node()
        small = self.node(large.status()["address"], max_bytes="200kB", path=self.folder / "small", durability="safe")
        assert small.wait_ready(60)
        large.set_many({f"key:{number}": "value" for number in range(3_000)})
        return small


class Service:
    """Two regions of two hosts. Each host has a node with fixed ports."""

    def __init__(self, running):
        self.ports = [(f"127.0.3.{host}:{free_port()}", f"127.0.0.1:{free_port()}") for host in range(1, 5)]
        self.nodes = [self.start(number) for number in range(4)]
        running.callback(lambda: [node.close(1) for node in self.nodes])
        assert all(node.wait_ready(60) for node in self.nodes)

    def start(self, number):
        (listen, http), seeds = self.ports[number], [address for address, _ in self.ports]
        return Node(seeds, region=("eu", "us")[number % 2], listen=listen, http=http, control=False).start()

    def deploy(self):
        for number in range(4):
            self.nodes[number].set_many({f"{number}:{key}": "value" for key in range(500)})
            self.nodes[number].close()
            time.sleep(30 / FASTER)  # the new process starts
            self.nodes[number] = self.start(number)
            assert self.nodes[number].wait_ready(60)
        assert len(self.nodes[-1]) == 2_000


def start_prometheus(running, folder, targets, interval):
    """Returns a function that gives the (job, alert) of all alerts that have fired so far."""
    (folder / "rules.yml").write_text(re.sub(r"for: (\d+)s", lambda s: f"for: {int(s[1]) * 1_000 // FASTER}ms", RULES))
    jobs = [{"job_name": job, "static_configs": [{"targets": found}]} for job, found in targets.items()]
    times = {"scrape_interval": interval, "evaluation_interval": "500ms"}
    (folder / "config.yml").write_text(
        json.dumps({"global": times, "rule_files": ["rules.yml"], "scrape_configs": jobs})
    )
    address = f"127.0.0.1:{free_port()}"
    command = ["prometheus", "--config.file=config.yml", "--log.level=warn", f"--web.listen-address={address}"]
    command.append("--storage.tsdb.path=data")  # Debian's default is one folder, with the alerts of earlier runs
    process = running.enter_context(subprocess.Popen(command, cwd=folder))
    running.callback(process.kill)
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def query(expression):
        assert process.poll() is None, "Prometheus has refused its configuration"
        with (
            suppress(OSError),
            opener.open(f"http://{address}/api/v1/query?query={urllib.parse.quote(expression)}") as reply,
        ):
            return [series["metric"] for series in json.load(reply)["data"]["result"]]
        return []

    eventually(
        lambda: time.sleep(0.5) or len(query("max_over_time(crdtcache_info[1h])")) >= sum(map(len, targets.values()))
    )
    return lambda: {
        (each["job"], each["alertname"]) for each in query('max_over_time(ALERTS{alertstate="firing"}[1h])')
    }


@pytest.mark.usefixtures("prometheus")
def test_each_fault_fires_its_alert(tmp_path):
    """A scrape must end within its interval. Beside other tests, a process with so many nodes needs over a second."""
    with ExitStack() as running:
        faults = Faults(running, tmp_path)
        targets = {job: [getattr(faults, job)().status()["http"]] for job in EXPECTED}
        fired = start_prometheus(running, tmp_path, targets, interval="5s")
        with suppress(AssertionError):
            eventually(lambda: time.sleep(0.5) or fired() >= EXPECTED.items(), 2 * LIMIT_S)
        assert fired() >= EXPECTED.items()


@pytest.mark.long
@pytest.mark.usefixtures("prometheus")
def test_a_rolling_deploy_fires_no_alert(tmp_path):
    with ExitStack() as running:
        service = Service(running)
        fired = start_prometheus(running, tmp_path, {"deploy": [http for _, http in service.ports]}, interval="1s")
        service.deploy()
        time.sleep(200 / FASTER)  # a condition that outlasts the deploy needs its `for` to fire
        assert not fired()


@pytest.mark.usefixtures("prometheus")
def test_lost_metrics_fire_an_alert_but_a_restart_or_a_foreign_target_does_not(tmp_path):
    """In simulated time, with one sample a minute, and so with the real `for`."""
    up_and_info = {
        "dead": ("1 1 0x30", "1 1 stale"),
        "without a node": ("1x32", "1 1 stale"),
        "restarted": ("1 1 0 0 0 1x27", "1 1 stale _ _ 1x27"),
        "no cache": ("1 1 0x30", "_"),
    }
    series = [
        {"series": f'{name}{{job="{job}", instance="host"}}', "values": values}
        for job, both in up_and_info.items()
        for name, values in zip(("up", "crdtcache_info"), both, strict=True)
    ]
    check = {
        "expr": 'max by (job) (max_over_time(ALERTS{alertname="CrdtcacheMetricsDown", alertstate="firing"}[1h]))',
        "eval_time": "30m",
        "exp_samples": [{"labels": f'{{job="{job}"}}', "value": 1} for job in ("dead", "without a node")],
    }
    test = {"interval": "1m", "input_series": series, "promql_expr_test": [check]}
    (tmp_path / "rules.yml").write_text(RULES)
    (tmp_path / "test.yml").write_text(json.dumps({"rule_files": ["rules.yml"], "tests": [test]}))
    subprocess.run(["promtool", "test", "rules", "test.yml"], cwd=tmp_path, check=True)


def test_each_label_of_conditions_has_an_alert():
    assert [kind for kind in KINDS if not re.search(rf'kind=~?"(\w+\|)*{kind}\b', RULES)] == []
