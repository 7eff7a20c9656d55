"""Hosts with one copy each, in real processes, under faults. No log-out may be undone, and no lock granted twice.

python -m tests.system.chaos.shared_hosts logouts --rounds 1000      two hosts on loopback; replicas are killed
python -m tests.system.chaos.shared_hosts soak --minutes 2 --seed 1  three hosts in namespaces (needs root), with disks
                                                              and a full cache, under cuts, kills and stops

With `--process`, each replica is a process of its own. In the soak, the replica and one follower of one host are never
killed. Their memory and open files must not grow in the second half.
"""

import argparse
import json
import os
import random
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from crdtcache import Tuning
from crdtcache.network.control_client import ask
from crdtcache.process.pids import command_line
from tests.ports import free_port
from tests.system.chaos.growth import Usage, growth, usage
from tests.system.chaos.network import Network, unavailable
from tests.system.chaos.shared_worker import HOT
from tests.system.followers.support import replicas_in
from tests.waiting import eventually

__all__ = ["logouts", "soak"]

_TIMEOUT_S = 120
_LEASE_S = Tuning().silent_ms / 1_000
_CONFIRMED = "cache.wait_replicated(to='region', timeout=60)"
_WORKERS = 3  # of each host
_FULL = {"max_bytes": "1MB", "maxsize": 600, "max_value_bytes": "10kB", "max_disk_bytes": "1MB"}


class Process:
    """One worker. Calling it evaluates an expression there."""

    def __init__(self, host: str, folder: Path, settings: dict[str, Any]) -> None:
        self.host, self.frozen = host, False
        command = [sys.executable, "-m", "tests.system.chaos.shared_worker", json.dumps(settings)]
        streams: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        self.process = subprocess.Popen(command, env={**os.environ, "TMPDIR": str(folder / host)}, **streams)

    def __call__(self, expression: str) -> Any:
        print(expression, file=self.process.stdin, flush=True)
        return json.loads(self.process.stdout.readline())

    def is_replica(self) -> bool:
        return not self("cache.status()['partial']")

    def stats(self) -> dict[str, int]:
        return self("cache.stats()")

    def kill(self) -> None:
        self.process.kill()
        self.process.communicate()


class Replica:
    """The replica of a host as a process of its own. It stands in for a `Process`."""

    def __init__(self, host: str, folder: Path, pid: int) -> None:
        self.host, self.frozen, self._folder = host, False, folder
        self.process = SimpleNamespace(pid=pid, send_signal=partial(os.kill, pid))

    def stats(self) -> dict[str, int]:
        [path] = self._folder.glob(f"{self.host}/*/{self.process.pid}-*.sock")
        return ask(path, {"do": "status"}, _TIMEOUT_S)["stats"]

    def kill(self) -> None:
        self.process.send_signal(signal.SIGKILL)
        eventually(lambda: not command_line(self.process.pid))


class Hosts:
    """`settings` has those of the workers of each host."""

    def __init__(self, folder: Path, settings: dict[str, dict[str, Any]], *, process: bool) -> None:
        self.all: list[Process] = []
        self._folder, self._process = folder, process
        sharing = {"one_copy_per_host": "process" if process else True, "control": process}
        self._settings = {host: own | sharing for host, own in settings.items()}

    def launch(self, host: str) -> Process:
        (self._folder / host).mkdir(exist_ok=True)
        self.all.append(Process(host, self._folder, self._settings[host]))
        return self.all[-1]

    def kill(self, worker: Process | Replica) -> None:
        if isinstance(worker, Process):
            self.all.remove(worker)
        worker.kill()

    def replace(self, killed: Process | Replica) -> None:
        """Start a worker for one that was killed. The workers start a replica process by themselves."""
        if isinstance(killed, Process):
            self.launch(killed.host)

    def awake(self) -> list[Process]:
        return [worker for worker in self.all if not worker.frozen]

    def replica_of(self, host: str) -> Process | Replica:
        def find() -> Process | Replica | None:
            workers = [each for each in self.awake() if each.host == host]
            if not self._process:
                return next((each for each in workers if each.is_replica()), None)
            pid = workers[0]("cache.status()['host']['full_node']").rpartition("-")[2]
            return Replica(host, self._folder, int(pid)) if pid.isdecimal() and command_line(int(pid)) else None

        return eventually(find)

    def wait_connected(self) -> None:
        """Until each replica is ready and linked to all others, and each worker is ready."""
        members = "sum(peer.connected and not peer.indirect for peer in cache.peers) - cache.status()['partial']"
        eventually(lambda: all(worker(members) == len(self._settings) - 1 for worker in self.all), _TIMEOUT_S)
        assert all(worker(f"cache.wait_ready({_TIMEOUT_S})") for worker in self.all)


@contextmanager
def _hosts(settings: Callable[[Path], dict[str, dict[str, Any]]], process: bool) -> Iterator[Hosts]:
    with tempfile.TemporaryDirectory() as folder:
        chosen = settings(Path(folder))
        hosts = Hosts(Path(folder), chosen, process=process)
        try:
            for host in [*chosen] * _WORKERS:
                hosts.launch(host)
            hosts.wait_connected()
            yield hosts
        finally:
            for worker in hosts.all:
                worker.kill()
            eventually(lambda: not replicas_in(Path(folder)))


def logouts(rounds: int, kills: int, seed: int, say: Callable[[str], None], *, process: bool = False) -> list[str]:
    """All workers hold a session. One deletes it and waits for the region. Returns where it was still shown then.

    Before some log-outs a replica is killed. In half of these a follower stalls meanwhile, and runs again only
    after the wait, so it cannot have heard of either. A lock is held in each round. All workers try to take it after
    the log-out, and in half of the rounds those beside the killed replica also try from the moment of the kill.
    """
    rng, wrong, addresses = random.Random(seed), [], {host: f"127.0.0.1:{free_port()}" for host in "ab"}
    faulty = rng.sample(range(rounds), kills)
    settings = {host: {"listen": at, "peers": [*addresses.values()]} for host, at in addresses.items()}
    with _hosts(lambda _: settings, process) as hosts:
        for number in range(rounds):
            key, killed = f"session:{number}", None
            assert rng.choice(hosts.all)(
                f"cache.set({key!r}, 'Ada') and cache.wait_replicated(to='region', timeout=60).ok"
            )
            assert [worker(f"cache.fetch({key!r})") for worker in hosts.all] == ["Ada"] * len(hosts.all)
            take_lock = f"wins(cache, 'lock:{number}', %s)"
            assert rng.choice(hosts.all)(take_lock % 60)
            began = time.monotonic()
            if number in faulty:
                killed = hosts.replica_of(rng.choice("ab"))
                if faulty.index(number) % 2:
                    asleep = rng.choice([each for each in hosts.all if each.host == killed.host and each is not killed])
                    asleep.process.send_signal(signal.SIGSTOP)
                    os.waitid(os.P_PID, asleep.process.pid, os.WSTOPPED)
                    asleep.frozen = True
                hosts.kill(killed)
                beside = [each for each in hosts.awake() if each.host == killed.host]
                if faulty.index(number) % 4 < 2 and any(_tries_until_ready(each, take_lock) for each in beside):
                    wrong.append(f"round {number}: a lock that is held was granted again")
            ok, *_, why = rng.choice(hosts.awake())(f"(cache.delete({key!r}), {_CONFIRMED})[1]")
            assert ok, why
            # Whether it shows the session after its pause is a race, so this looks at the cause.
            if hosts.awake() != hosts.all and time.monotonic() - began < _LEASE_S:
                wrong.append(f"round {number}: the log-out has not waited for the lease of a frozen follower")
            for worker in hosts.all:
                print(f"cache.get({key!r})", file=worker.process.stdin, flush=True)
                worker.process.send_signal(signal.SIGCONT)
                worker.frozen = False
                if json.loads(worker.process.stdout.readline()) is not None:
                    wrong.append(f"round {number}: a worker of host {worker.host} shows the session")
            if killed is not None:
                if any(_tries_until_ready(each, take_lock) for each in hosts.all):
                    wrong.append(f"round {number}: a lock that is held was granted again after the log-out")
                hosts.replace(killed)
                hosts.wait_connected()
    say(f"{rounds} log-outs, {kills} of them after a replica was killed: {len(wrong)} faults")
    return wrong


def _tries_until_ready(worker: Process, take_lock: str) -> bool:
    """Whether `worker` gets the lock at any time until its host has a filled replica again."""
    end = time.monotonic() + _TIMEOUT_S
    while time.monotonic() < end:
        ready = worker("cache.wait_ready(0)")
        if any(worker(take_lock % 0.05) for _ in range(5)):
            return True
        if ready:
            break
    return False


class _Soak:
    def __init__(self, hosts: Hosts, network: Network, rng: random.Random) -> None:
        self.faults: Counter[str] = Counter()
        self.logged_out: dict[str, Process | None] = {}  # with the worker that alone may have the delete
        self.counted = 0  # by the workers that were killed, at most
        self._hosts, self._network, self._rng = hosts, network, rng
        self._sessions: list[str] = []
        replica = hosts.replica_of("b")
        follower = next(each for each in hosts.all if each.host == "b" and each is not replica)
        self._steady = {"the steady replica": replica, "the steady follower": follower}

    def usages(self) -> dict[str, Usage]:
        """Of the steady processes, once all links are up again."""
        self._hosts.wait_connected()
        return {name: usage(worker.process.pid) for name, worker in self._steady.items()}

    def forgotten(self) -> int:
        """The keys that the steady replica has forgotten to make room."""
        return self._steady["the steady replica"].stats()["forgotten"]

    def live(self, least_s: float, most_s: float) -> None:
        """Users log in, are served by some workers, and log out at any."""
        end, rng = time.monotonic() + self._rng.uniform(least_s, most_s), self._rng
        while time.monotonic() < end:
            key = f"session:{rng.getrandbits(64)}"
            rng.choice(self._hosts.awake())(f"cache.set({key!r}, 'Ada') and None")
            self._sessions.append(key)
            rng.choice(self._hosts.awake())(f"cache.get_many({self._sessions!r})")
            if len(self._sessions) > 40:
                key, worker = self._sessions.pop(rng.randrange(40)), rng.choice(self._hosts.awake())
                worker(f"cache.delete({key!r})")
                self.logged_out[key] = worker
            time.sleep(0.1)

    def cut(self) -> None:
        host = self._rng.choice("abc")
        self._network.cut(host)
        self.live(1, 8)
        if host != "b" and self._rng.random() < 0.75:
            self._kill(self._hosts.replica_of(host))
        self._network.heal(host)

    def kill_replica(self) -> None:
        self._kill(self._hosts.replica_of(self._rng.choice("ac")))

    def kill_any(self) -> None:
        self._kill(self._rng.choice([each for each in self._hosts.all if each not in self._steady.values()]))

    def _kill(self, worker: Process | Replica) -> None:
        """The log-outs of the last two seconds may die with their process, unless it has had them confirmed."""
        if isinstance(worker, Replica):
            self._hosts.kill(worker)
            self.live(0.5, 3)
            return
        self.counted += worker("load.counted") + 10
        if not worker("cache.wait_replicated(to='one', timeout=0.2).ok"):
            for key in [key for key in list(self.logged_out)[-20:] if self.logged_out[key] is worker]:
                del self.logged_out[key]
        self._hosts.kill(worker)
        self.live(0.5, 3)
        self._hosts.launch(worker.host)("load.start()")

    def suffer(self, seconds: float, say: Callable[[str], None]) -> None:
        """One fault after the other. It reports once a minute."""
        end = time.monotonic() + seconds
        while (now := time.monotonic()) < end:
            while time.monotonic() < min(now + 60, end):
                fault = self._rng.choice([self.cut, self.kill_replica, self.kill_any, self.stop])
                self.faults[fault.__name__] += 1
                fault()
                self.live(1, 3)
            used = "; ".join(f"{name}: {each}" for name, each in self.usages().items())
            say(f"{self.faults.total():4} faults, {self.forgotten():7,} keys forgotten; {used}")

    def stop(self) -> None:
        worker = self._rng.choice([self._rng.choice(self._hosts.all), self._hosts.replica_of(self._rng.choice("abc"))])
        worker.process.send_signal(signal.SIGSTOP)
        worker.frozen = True
        self.live(0.5, 7)
        worker.process.send_signal(signal.SIGCONT)
        worker.frozen = False


def soak(seconds: float, seed: int, say: Callable[[str], None], *, process: bool = False) -> list[str]:
    """Returns everything that was wrong after the last fault had ended."""
    rng = random.Random(seed)

    def settings(folder: Path) -> dict[str, dict[str, Any]]:
        common = {"peers": [*network.addresses.values()], "insecure": True, **_FULL}
        own = {
            host: {"namespace": name, "path": str(folder / host / "disk")} for host, name in network.namespaces.items()
        }
        return {host: {**common, **own[host], "region": "us" if host == "c" else "eu"} for host in own}

    with Network(*"abc") as network, _hosts(settings, process) as hosts:
        assert hosts.all[0](
            "cache.set_many(dict.fromkeys(HOT, 'on')) and cache.wait_replicated(to='all', timeout=60).ok"
        )
        for worker in hosts.all:
            worker("cache.get_many(HOT) and load.start()")
        run = _Soak(hosts, network, rng)
        eventually(run.forgotten, _TIMEOUT_S)  # the faults begin when the cache is full
        run.suffer(seconds / 2, say)
        warm = run.usages()  # buffers and logs are full now
        run.suffer(seconds / 2, say)
        most = run.counted + sum(worker("load.halt()") for worker in hosts.all)
        hosts.wait_connected()
        eventually(
            lambda: len({(worker("cache.digest()"), worker("cache.get('hits')")) for worker in hosts.all}) == 1,
            _TIMEOUT_S,
        )
        back = {key for worker in hosts.all for key in worker(f"cache.get_many({[*run.logged_out]!r})")}
        back |= {key for key in run.logged_out if hosts.all[0](f"cache.fetch({key!r})") is not None}
        cold = {key for worker in hosts.all for key in worker("[key for key in HOT if cache.fetch(key) != 'on']")}
        hits = hosts.all[0]("cache.get('hits')")
        grown = [line for name, last in run.usages().items() for line in growth(name, warm[name], last)]
    say(f"faults: {dict(run.faults)}; the counter is {hits} of {most}")
    say(f"{len(back)} of {len(run.logged_out)} log-outs are undone, {len(cold)} of {len(HOT)} hot keys are lost")
    doubled = [f"the counter is {hits}, above {most}"] if hits > most else []
    return [*(f"{key} is back" for key in back), *(f"{key} is lost" for key in cold), *doubled, *grown]


def main() -> int:
    """The command. Returns 0 if nothing was wrong."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("run", choices=("logouts", "soak"))
    parser.add_argument("--rounds", type=int, default=1_000)
    parser.add_argument("--kills", type=int, help="of replicas; by default in one round of 50")
    parser.add_argument("--process", action="store_true")
    parser.add_argument("--minutes", type=float, default=2)
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000))
    given = parser.parse_args()
    print(f"seed {given.seed}", flush=True)
    if given.run == "logouts":
        wrong = logouts(
            given.rounds, given.kills or max(1, given.rounds // 50), given.seed, print, process=given.process
        )
    elif (reason := unavailable()) is not None:
        sys.exit(reason)
    else:
        wrong = soak(60 * given.minutes, given.seed, partial(print, flush=True), process=given.process)
    print("\n".join([*wrong[:20], "FAILED" if wrong else "PASSED"]))
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
