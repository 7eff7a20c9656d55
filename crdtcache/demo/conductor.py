"""The conductor starts the processes, plays the script, and collects the evidence for the verdict.

start:  the relay and the services start; every service connects to every other one
work:   requests, reviews and probes everywhere
cut:    one region is cut off; both sides go on, write the same keys and delete keys
heal:   the region is reconnected; the conductor times how long each process takes to show the right data
kill:   one process gets SIGKILL
back:   it is launched again, empty; the conductor times how long it takes to have all keys
quiet:  all writing stops; the digests must become equal, and every process reports its final state
slow:   the links to one region are throttled; log-outs must overtake a burst of images
fill:   new pages overfill the cache, while every process keeps reading the same sessions
deploy: region by region, new processes replace all old ones; both kinds of traffic go on

Decision: the conductor has no cache and is no member of the cluster. It computes the right data from the reports
of the processes alone. So a write that the whole cluster forgot still counts as lost.
"""

import random
import sys
import time
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path
from typing import Any

import trio

from crdtcache.demo.board import Board, BoardData
from crdtcache.demo.measurements import Latencies, ServiceFigures
from crdtcache.demo.processes import ChildGone, ChildProcess, Crew
from crdtcache.demo.scenario import Geography, slots, step_timeout
from crdtcache.demo.traffic import BACKLOG_S, LINK_BITS, MAXSIZE, PAGES, SESSIONS, plan_writes, review_pools
from crdtcache.demo.verdict import Arrivals, Facts, Ledger, stamp_ms

_RELAY = "relay"
_FRAME = 0.25  # seconds between redraws
_LOOK = 0.05  # seconds between looks at the digests
_SLOW_CRAWL = 150  # new pages per second that all crawlers together write during the deploy


class Conductor:
    """Directs the demo: starts the processes of `world`, causes the failures, and collects the facts for the checks.

    The demo is planned to take `seconds`, and is shown on `board`. The processes log into the folder `logs`.
    """

    def __init__(self, world: Geography, seconds: float, board: Board, logs: Path, modules: list[str]) -> None:
        self._side = {each.name: each.region == world.cut_region for each in world.services}
        self.facts = Facts(Ledger(self._side.__getitem__), nodes=list(self._side), victim=world.victim)
        self.latencies = Latencies(world)
        self.view = BoardData(limit=seconds)
        self.began = time.monotonic()
        self._world = world
        self._seconds = seconds
        self._board = board
        self._logs = logs
        self._rng = random.Random(f"{world.seed}/conductor")
        self._pools = review_pools(modules, world.seed)
        self._figures = {each.name: ServiceFigures(each.name, each.region) for each in world.services}
        self.view.services = list(self._figures.values())
        self._crew: Crew
        self._ports: dict[str, int] = {}
        self._origin_side: dict[str, bool] = {}
        # The timeout of each step in seconds; each phase fits it to the machine's load.
        self._step_timeout = step_timeout(0)

    async def run(self) -> None:
        """Play the whole script. Raises `ChildGone` if a process ends or hangs."""
        async with trio.open_nursery() as nursery:
            self._crew = Crew(nursery, self._logs, self._heard, self._died)
            try:
                nursery.start_soon(self._draw)
                await self._start()
                slot = slots(self._seconds - (time.monotonic() - self.began))
                await self._work(slot.work)
                await self._cut(slot.cut)
                await self._heal(slot.heal)
                await self._kill(slot.kill)
                await self._back(slot.back)
                await self._quiet(slot.quiet)
                await self._slow(slot.slow)
                await self._fill(slot.fill)
                await self._deploy(slot.deploy)
            finally:
                await self._crew.close()
            nursery.cancel_scope.cancel()

    # -- the phases of the demo

    async def _start(self) -> None:
        names = self.facts.nodes
        await self._phase("start")
        await self._each([_RELAY, *names], self._launch)
        delays = [[a, b, self._world.one_way_ms(a, b)] for a in self._world.regions for b in self._world.regions]
        regions = {each.name: each.region for each in self._world.services}
        self._ports = (await self._relay("open", services=regions, delays=delays))["ports"]
        await self._each(names, self._configure)
        await self._all("meet", peers=len(names) - 1)
        self._news(f"{len(names)} processes are connected; every byte between them goes through the relay")

    async def _work(self, seconds: float) -> None:
        await self._phase("work")
        await self._all("work")
        await self._perform(self.facts.nodes, [("set", key) for key in self._pools.script], 0.8 * seconds)
        await trio.sleep(0.2 * seconds)

    async def _cut(self, seconds: float) -> None:
        region = self._world.cut_region
        await self._phase("cut")
        await self._all("report")
        self.latencies.begin(region, time.monotonic())
        answer = await self._relay("cut", region=region)
        self.facts.ledger.cut_ms = time.time_ns() // 1_000_000
        reset, dropped = answer["reset"], answer["dropped_bytes"]
        self._news(f"{region} is cut off: {reset} connections reset, {dropped} bytes in flight dropped")
        for side, names in self._sides():
            for name in names:
                self._figures[name].state = "cut off" if side else "running"
        async with trio.open_nursery() as nursery:
            for side, names in self._sides():
                steps = plan_writes(self._pools, cut_off=side, rng=self._rng)
                nursery.start_soon(self._perform, names, steps, 0.8 * seconds)
            await trio.sleep(seconds)
        await self._all("report")
        conflicts = len(self.facts.ledger.conflicts())
        self._news(
            f"both sides went on: {conflicts} keys written on both, {len(self.facts.ledger.cut_deletes)} deleted"
        )

    async def _heal(self, seconds: float) -> None:
        await self._phase("heal")
        self.facts.ledger.cut_ms = None
        target = self.facts.ledger.target(self.facts.nodes)
        self.facts.owed_at_heal = len(target)
        healed = (await self._relay("heal"))["at"]
        self._news(f"{self._world.cut_region} is reconnected")

        async def watch(name: str) -> None:
            at = await self._reach(name, target)
            self.facts.converged_s[name] = None if at is None else at - healed

        await self._each(self.facts.nodes, watch)
        self.latencies.end(self._world.cut_region, time.monotonic())
        for figures in self._figures.values():
            figures.state = "running"
        taken = [taken for taken in self.facts.converged_s.values() if taken is not None]
        if len(taken) == len(self.facts.nodes):
            self._news(f"all {len(target)} keys are right in every process, {max(taken):.2f} s after the heal")
        else:
            wrong = len(self.facts.nodes) - len(taken)
            self._news(f"{wrong} processes still show wrong data, {time.monotonic() - healed:.0f} s after the heal")
        await self._until(healed + seconds)

    async def _kill(self, seconds: float) -> None:
        await self._phase("kill")
        victim = self.facts.victim
        self.latencies.begin(victim, time.monotonic())
        await self._crew.kill(victim)
        self._figures[victim].ended("killed")
        await self._relay("gone", node=victim)
        self._news(f"{victim} got SIGKILL")
        await trio.sleep(seconds)

    async def _back(self, seconds: float) -> None:
        await self._phase("back")
        victim, began = self.facts.victim, time.monotonic()
        target = self.facts.ledger.target(name for name in self.facts.nodes if name != victim)
        self.facts.ledger.forget_own(victim)
        self.facts.rejoined_keys = sum(kind == "set" for _, kind in target.values())
        self._news(f"{victim} is launched again, empty")
        await self._launch(victim)
        await self._configure(victim)
        at = await self._reach(victim, target)
        if at is not None:
            self.facts.rejoined_s = at - began
            self._news(f"{victim} has all {self.facts.rejoined_keys} keys again, {at - began:.2f} s after its launch")
        else:
            self._news(f"{victim} still misses keys, {time.monotonic() - began:.0f} s after its launch")
        self.latencies.end(victim, time.monotonic())
        await self._ask(victim, "work")
        await self._until(began + seconds)

    async def _quiet(self, seconds: float) -> None:
        await self._phase("quiet")
        stopped = max(answer["at"] for answer in await self._all("pause"))
        equal, _ = await self._agree("report")
        settled = time.monotonic() - stopped
        if equal:
            self.facts.settled_s = settled
            self._news(f"writing has stopped: all digests are equal after {settled:.2f} s")
        else:
            self._news(f"writing has stopped, and the digests still differ after {settled:.0f} s")
        await self._until(stopped + seconds)
        # Ask for the final states repeatedly, until all digests are equal. Entries still expire, at slightly different
        # moments in each process, so a single snapshot could differ without any fault.
        _, finals = await self._agree("final")
        self.facts.finals = {name: final["states"] for name, final in finals.items()}
        self.facts.digests = {name: final["digest"] for name, final in finals.items()}

    async def _slow(self, seconds: float) -> None:
        await self._phase("slow")
        region, writer, began = self._world.cut_region, self.facts.nodes[0], time.monotonic()
        await self._ask(writer, "overload", step="log_in")
        await self._relay("throttle", region=region, bits=LINK_BITS)
        written = (await self._ask(writer, "overload", step="burst"))["at"]
        self._news(
            f"{region} is throttled to {LINK_BITS / 1e6:g} Mbit/s: log-outs wait behind {BACKLOG_S:.1f} s of images"
        )

        async def watch(name: str) -> None:
            answer = await self._ask(name, "arrivals", seconds=self._step_timeout)
            logouts, images = (answer[at] and answer[at] - written for at in ("logouts_at", "images_at"))
            self.facts.arrivals[name] = Arrivals(logouts, images, answer["overtaken"])

        await self._each([name for name in self.facts.nodes if self._side[name]], watch)
        await self._relay("heal")
        await self._ask(writer, "overload", step="clean_up")
        self._news(f"{region} has its full speed again")
        await self._until(began + seconds)

    async def _fill(self, seconds: float) -> None:
        """The phase "fill": write new pages until every process has had to forget keys, then keep writing slowly."""
        await self._phase("fill")
        names, began = self.facts.nodes, time.monotonic()
        await self._each(names, lambda name: self._ask(name, "log in", writes=name == names[0]))
        await self._all("crawl", rate=PAGES / seconds / len(names))
        self._news(f"a crawler fills the cache past its {MAXSIZE} values; all keep reading {len(SESSIONS)} sessions")
        while not all(each.counts["forgotten"] for each in self._figures.values()):
            if time.monotonic() > began + seconds + self._step_timeout:
                break
            await trio.sleep(_FRAME)
        await self._all("pause")
        await self._all("crawl", rate=_SLOW_CRAWL / len(names))
        self.facts.filled = self._counts()
        evicted, forgotten = (sum(each[n] for each in self.facts.filled.values()) for n in ("evicted", "forgotten"))
        self._news(f"the processes have evicted {evicted} values, and forgotten {forgotten} keys")

    async def _deploy(self, seconds: float) -> None:
        await self._phase("deploy")
        began, regions = time.monotonic(), self._world.regions

        async def replace(name: str) -> None:
            await self._crew.stop(name)
            self._figures[name].ended("starting")
            await self._relay("gone", node=name)
            await self._launch(name)
            await self._configure(name)
            await self._ask(name, "meet", peers=len(self.facts.nodes) - 1)
            await self._ask(name, "crawl", rate=_SLOW_CRAWL / len(self.facts.nodes))

        for number, region in enumerate(regions, 1):
            await self._each([each.name for each in self._world.services if each.region == region], replace)
            self._news(f"{region} is deployed anew: its processes began empty, and are ready")
            await self._until(began + seconds * number / len(regions))
        await self._all("pause")
        await self._agree("report")
        self.facts.deployed = self._counts()

    def _counts(self) -> dict[str, dict[str, int]]:
        return {name: figures.counts for name, figures in self._figures.items()}

    async def _agree(self, ask: str) -> tuple[bool, dict[str, dict[str, Any]]]:
        """Ask all services until their digests are equal. Returns whether they are, and the last answers."""
        end = time.monotonic() + self._step_timeout
        while True:
            answers = dict(zip(self.facts.nodes, await self._all(ask), strict=True))
            equal = len({each["digest"] for each in answers.values()}) == 1
            if equal or time.monotonic() > end:
                return equal, answers
            await trio.sleep(_LOOK)

    # -- helpers of the phases

    async def _launch(self, name: str) -> None:
        module = "crdtcache.demo.relay" if name == _RELAY else "crdtcache.demo.service"
        child = await self._crew.launch(name, module)
        if name in self._figures:
            self._figures[name].pid = child.process.pid
            self._figures[name].state = "starting"

    async def _configure(self, name: str) -> None:
        """Give the service `name` its settings, and the relay the port at which it then listens."""
        settings = {
            "name": name,
            "region": self._figures[name].region,
            "cluster": f"demo-{self._world.seed}",
            "peers": [f"127.0.0.1:{port}" for port in self._ports.values()],
            "advertise": f"127.0.0.1:{self._ports[name]}",
            "seed": self._world.seed,
        }
        answer = await self._ask(name, "start", settings=settings)
        self._origin_side[answer["origin"]] = self._side[name]
        await self._relay("target", node=name, port=answer["port"])
        self._figures[name].state = "running"

    async def _perform(self, names: list[str], steps: list[tuple[str, str]], seconds: float) -> None:
        """Let `names` take turns in doing `steps` within `seconds`."""

        async def one(name: str) -> None:
            mine = steps[names.index(name) :: len(names)]
            await self._ask(name, "perform", steps=mine, seconds=seconds)

        await self._each(names, one)

    async def _reach(self, name: str, target: dict[str, tuple[str, str]]) -> float | None:
        """Wait until the service `name` has all writes in `target`. Returns the monotonic time; None on a timeout."""
        child = self._crew.children[name]
        at: float | None = None
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._waive, child, target)
            try:
                at = float((await self._ask(name, "reach", target=target))["at"])
            except ChildGone:
                if child.ended.is_set():
                    raise
            nursery.cancel_scope.cancel()
        return at

    async def _waive(self, child: ChildProcess, target: dict[str, tuple[str, str]]) -> None:
        """Keep telling `child` to stop waiting for those keys of `target` that later traffic has changed again."""
        while True:
            await trio.sleep(_FRAME)
            await child.send("waive", keys=self.facts.ledger.superseded(target))

    def _sides(self) -> list[tuple[bool, list[str]]]:
        """The two sides of the partition, each as (whether it is the region that is cut off, its services)."""
        return [(side, [name for name in self.facts.nodes if self._side[name] is side]) for side in (True, False)]

    async def _ask(self, name: str, do: str, **fields: Any) -> dict[str, Any]:
        within = self._step_timeout + fields.get("seconds", 0.0)
        return await self._crew.children[name].ask(do, within=within, **fields)

    async def _relay(self, do: str, **fields: Any) -> dict[str, Any]:
        return await self._ask(_RELAY, do, **fields)

    async def _all(self, do: str, **fields: Any) -> list[dict[str, Any]]:
        """Ask every service at once; the answers in the order of the services."""
        answers: dict[str, dict[str, Any]] = {}

        async def one(name: str) -> None:
            answers[name] = await self._ask(name, do, **fields)
            if "wrote" in answers[name]:
                self._take_report(name, answers[name])

        await self._each(self.facts.nodes, one)
        return [answers[name] for name in self.facts.nodes]

    async def _each(self, names: Iterable[str], step: Callable[[str], Awaitable[object]]) -> None:
        async with trio.open_nursery() as nursery:
            for name in names:
                nursery.start_soon(step, name)

    async def _until(self, at: float) -> None:
        await trio.sleep(max(0.0, at - time.monotonic()))

    # -- reports and news

    def _heard(self, child: ChildProcess, fields: dict[str, Any]) -> None:
        if fields.get("say") == "report":
            if not self.facts.deployed:
                self._take_report(child.name, fields)
        elif fields.get("say") == "status":
            self.view.relay = fields["counts"]

    def _take_report(self, name: str, fields: dict[str, Any]) -> None:
        self._figures[name].report(time.monotonic(), fields)
        # Ignore writes after the final states were taken, or the verdict would count them as lost.
        if self.facts.finals:
            return
        ledger = self.facts.ledger
        ledger.wrote(name, fields["wrote"])
        ledger.saw(fields["saw"])
        self.facts.resurrections += [f"{name}: {text}" for text in fields["resurrections"]]
        self.facts.overwritten = sum(each.counts.get("overwritten", 0) for each in self._figures.values())
        for source, sent, ms in fields["samples"]:
            self.latencies.add(source, name, sent, ms)
        if ledger.cut_ms is not None:
            self.facts.leaks += sum(self._leaked(name, row[2], ledger.cut_ms) for row in fields["saw"])

    def _leaked(self, name: str, version: str, cut_ms: int) -> bool:
        """Whether `name` saw a write that the other side made after the cut."""
        side = self._origin_side.get(version.rpartition("-")[2])
        return side is not None and side is not self._side[name] and stamp_ms(version) > cut_ms

    def _died(self, child: ChildProcess) -> None:
        self.facts.deaths.append(child.name)
        raise ChildGone(f"{child.name} ended with status {child.process.returncode}\n{child.last_words()}")

    async def _phase(self, name: str) -> None:
        """Begin the phase `name`. It times the start of a Python process, so a busy machine gets longer timeouts."""
        self.view.phase = name
        began = time.monotonic()
        await trio.run_process([sys.executable, "-I", "-c", "pass"])
        self._step_timeout = step_timeout(time.monotonic() - began)

    def _news(self, text: str) -> None:
        self.view.news.append(f"{time.monotonic() - self.began:6.1f} s  {text}")

    def refresh(self) -> None:
        """Update the elapsed time and the table of replication delays that the board shows."""
        self.view.seconds = time.monotonic() - self.began
        self.view.deliveries = self.latencies.table()

    async def _draw(self) -> None:
        while True:
            self.refresh()
            self._board.show(self.view)
            await trio.sleep(_FRAME)
