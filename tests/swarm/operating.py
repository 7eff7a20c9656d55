"""Makes the requests and faults of a plan, and records what they did."""

import asyncio
import inspect
import itertools
import queue
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from math import inf

from crdtcache.testing import Simulation, sleep
from crdtcache.testing.virtual.scheduler import current
from tests.swarm import full_disks, outside, reloading, web
from tests.swarm.clients import AT_THE_END
from tests.swarm.entry_points import ENTRY_POINTS
from tests.swarm.history import Call, Check, Trouble
from tests.swarm.plan import KILLS, PARTITION_TTL, Fault, Plan, Request, Tour
from tests.swarm.promises import RECOVERY_S, SPREAD_S, Promises, with_starts
from tests.swarm.tours import TOURS
from tests.swarm.tours.guide import Guide
from tests.swarm.workloads.sessions import NEED_A_COOKIE

_TIMEOUT_S = 240  # for faults, requests and tours to end
_START_S = 10  # for a killed host to get ready, once all others have recovered
_COLD_START_S = 40  # if no host is left that was ready, they may search for one for 30 s (docs/workers.md)
_POLL_S = 0.25
_INSTANT_S = 1e-6
_AIM_S = 0.1  # for a host to have its turns

_READS = ("get", "visit", "load", "authorize", "count", "look_up")
_OUTSIDE_REQUESTS = ("store_rows", "drop_rows", "audit", "announce", "watch", "crawl", "browse")
_OUTSIDE_REQUESTS += ("import_rows", "flood", "take")  # a response that fails would hide their results


class Operator:
    """Makes each step at its time. As the manual demands, a deploy waits until the former one is ready."""

    def __init__(self, simulation: Simulation, plan: Plan) -> None:
        self._simulation = simulation
        self._plan = plan
        self._readings = itertools.count()
        self._requests = []  # pairs of an `_Attempt` and the simulation's record
        self._faults = []  # pairs of a `Trouble` without an end and the simulation's record
        self._tours = []  # pairs of a `Guide` and the future of its end
        self._full_disks: list[Trouble] = []
        self._waiting_deploys: list[Fault] = []

    def now(self) -> float:
        """The true time. Each reading is a little later, which orders the events of one instant."""
        return self._simulation.now + next(self._readings) * 1e-12

    def carry_out(self) -> None:
        self._due = queue.Queue()  # made here, so that it waits in virtual time
        current().scheduler.after_step = lambda _: None  # it would record values for a picture
        with full_disks.enforced(self._full_disks):
            self._make_timed_steps()
            self._make_last_requests()
            for drill in self._last_steps(Tour):
                self._wait_for_recovery()
                self._make_all([drill])

    def _make_timed_steps(self) -> None:
        start = self._simulation.now
        for step in self._plan.steps:
            if step.at != AT_THE_END:
                self._wait_until(start + step.at)
                self._make(step)
        self._wait_for_all()
        self._wait_for_recovery()

    def _wait_for_recovery(self) -> None:
        troubles = with_starts(self.troubles(), self._plan.set_up)
        recovered = max((trouble.ended + RECOVERY_S for trouble in troubles), default=0)
        if recovered < inf:
            self._wait_until(max(recovered, self._simulation.now) + 3 * SPREAD_S)
        self._wait_for_workers()

    def _make_last_requests(self) -> None:
        last_steps = self._last_steps(Request)
        self._make_all(last_steps)
        # Whatever has happened, the cache must now keep results again.
        if loads := [step for step in last_steps if step.name in ("load", "authorize")]:
            self._wait_until(self._simulation.now + PARTITION_TTL + SPREAD_S)
            self._make_all(loads)

    def _last_steps(self, kind: type) -> list:
        return [step for step in self._plan.steps if step.at == AT_THE_END and isinstance(step, kind)]

    def _make_all(self, steps: list[Request | Tour]) -> None:
        for step in steps:
            self._make(step)
        self._wait_for_all()

    def calls(self) -> list[Call]:
        calls = []
        for attempt, made in self._requests:
            call = attempt.call
            if call.ended == inf and made.ended is not None:  # it has died with its process
                call = replace(call, ended=made.ended + _INSTANT_S)
            calls.append(call)
        return calls

    def troubles(self) -> list[Trouble]:
        return [trouble._replace(ended=made.ended or inf) for trouble, made in self._faults] + self._full_disks

    def checks_of_tours(self) -> list[Check]:
        unfinished = [Check("a tour ends", False, (guide.name,)) for guide, end in self._tours if not end.done()]
        return [check for guide, _ in self._tours for check in guide.checks] + unfinished

    def _make(self, step: Request | Fault | Tour) -> None:
        if isinstance(step, Request):
            self._request(step)
        elif isinstance(step, Tour):
            guide = Guide(step.name, self._simulation, self._plan.set_up, self._strike)
            self._tours.append((guide, guide.meanwhile(guide.lead, TOURS[step.name])))
        elif step.kind == "full":
            self._full_disks.append(Trouble(step.kind, step.place, self.now(), self.now() + step.lasts))
        elif (step.kind, step.place) == ("deploy", "all"):
            for host in self._simulation.hosts:
                self._strike(step._replace(place=host))
        elif step.kind == "deploy":
            self._waiting_deploys.append(step)
        else:
            self._strike(step)

    def _request(self, step: Request) -> None:
        if step.name in NEED_A_COOKIE and step.key not in outside.current.cookies:
            return
        attempt = _Attempt(step, self._method_of(step), self.now, self._due)
        made = self._simulation.request(attempt.handler, at=step.host, worker=step.worker)
        if made.ended is None or step.at == AT_THE_END:  # else its worker is down
            self._requests.append((attempt, made))
        if step.inside:
            [host] = self._simulation._hosts_at(step.host)
            current().await_turns(host.machine, step.turns, _AIM_S)
            self._make(step.inside)

    def _method_of(self, step: Request) -> str | None:
        """None for a handler that runs outside a request, or that asks for a page itself."""
        is_a_page = step.name == "load" and step.args[1].startswith("page")
        if not self._plan.set_up.middleware or is_a_page or step.name in _OUTSIDE_REQUESTS:
            return None
        return "GET" if step.name in _READS else "POST"

    def _strike(self, step: Fault) -> None:
        options = {name: getattr(step, name) for name in Fault._field_defaults}
        trouble = Trouble(step.kind, step.place, self.now(), inf, **options)
        if step.kind == "reload":
            reloading.begin(self._simulation, step.place, step.lasts)
        else:
            self._simulation.fault(step.kind, step.place, step.lasts, **options)
        if step.kind == "deploy":
            sleep(_INSTANT_S)  # it begins in a thread of its own
        self._faults.append((trouble, self._simulation.steps[-1]))

    def _wait_until(self, moment: float) -> None:
        while (left_s := moment - self._simulation.now) > _INSTANT_S:
            is_deploying = any(trouble.kind == "deploy" and made.ended is None for trouble, made in self._faults)
            if self._waiting_deploys and not is_deploying:
                self._strike(self._waiting_deploys.pop(0))
            with suppress(queue.Empty):
                for step in self._due.get(timeout=min(left_s, _POLL_S)):
                    self._make(step)
                    if isinstance(step, Request):
                        _run_first_after_a_stall()

    def _wait_for_all(self) -> None:
        deadline = self._simulation.now + _TIMEOUT_S
        while self._simulation.now < deadline and self._is_busy():
            self._wait_until(self._simulation.now + _POLL_S)

    def _wait_for_workers(self) -> None:
        """A crash ends when its host starts again. A load balancer sends no requests until that host is ready."""
        troubles = Promises(self._plan.set_up, self.troubles()).of_hosts(0, inf)
        kills = [trouble for trouble in troubles if trouble.kind in KILLS]
        is_cold = all(any(kill.strikes(host) for kill in kills) for host in self._simulation.hosts)
        deadline = self._simulation.now + (_COLD_START_S if is_cold else _START_S)
        while self._simulation.now < deadline and not all(host.is_ready for host in self._simulation._hosts):
            sleep(_POLL_S)

    def _is_busy(self) -> bool:
        if self._waiting_deploys or not self._due.empty() or not all(end.done() for _, end in self._tours):
            return True
        return any(made.ended is None for _, made in self._faults + self._requests)


class _Attempt:
    """Serves one request in its worker, notes the outcome in `call`, and puts the steps that follow it into `due`."""

    def __init__(self, step: Request, method: str | None, now: Callable[[], float], due: queue.Queue) -> None:
        self._step = step
        self._method = method
        self._now = now
        self._due = due
        self._operator = current()
        self._function = getattr(ENTRY_POINTS[step.entry_point], step.name)
        self.handler = self._aserve if inspect.iscoroutinefunction(self._function) else self._serve
        self.call = Call(
            step.host,
            step.worker,
            step.entry_point,
            step.name,
            step.args,
            now(),
            inf,
            ok=False,
            is_confirmed=method == "POST",
        )

    def _serve(self, service: object) -> None:
        self.call = replace(self.call, began=self._now())
        work = partial(self._view, service)
        if self._method:
            work = partial(web.serve, service.apps.of(self._step.entry_point), self._method, work)
        self._note(work)
        self.call = replace(self.call, wake_ups=current().waits)

    def _view(self, service: object) -> object:
        result = self._function(service, *self._step.args)
        if self._step.works_s:
            sleep(self._step.works_s)
        return result

    async def _aview(self, service: object) -> object:
        result = await self._function(service, *self._step.args)
        if self._step.works_s:
            await asyncio.sleep(self._step.works_s)
        return result

    async def _aserve(self, service: object) -> None:
        self.call = replace(self.call, began=self._now())
        work = partial(self._until_cancelled, service)
        if self._method:
            work = partial(web.aserve, service.apps.of(self._step.entry_point), self._method, work)
        task = asyncio.create_task(work())
        await asyncio.wait([task])
        self._note(task.result)

    async def _until_cancelled(self, service: object) -> object:
        work = self._aview(service)
        if self._step.cancelled_after is None:
            return await work
        task = asyncio.create_task(work)
        await asyncio.wait([task], timeout=self._step.cancelled_after)
        task.cancel()
        return await task

    def _note(self, outcome: Callable[[], object]) -> None:
        try:
            self.call = replace(self.call, result=outcome(), ok=True, ended=self._now())
        except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001 - it is judged
            self.call = replace(self.call, error=error.with_traceback(None), ended=self._now())
        if self._step.then:
            self._due.put(self._step.then)
            self._let_a_fault_strike_first()

    def _let_a_fault_strike_first(self) -> None:
        """Otherwise the threads that the request has woken would first save or send its write."""
        runnable = self._operator.scheduler.runnable
        if isinstance(self._step.then[0], Fault) and self._operator in runnable:
            runnable.remove(self._operator)
            runnable.appendleft(self._operator)


def _run_first_after_a_stall() -> None:
    """If the request that was just made is for a stalled worker, let it be the first thread to go on there.

    A kernel may choose so. Otherwise the worker would always read its replica's frames first, which hides a stale copy.
    """
    runnable = current().scheduler.runnable
    if runnable and runnable[-1].process.stalls:
        task = runnable.pop()
        task.process.machine.held_back.insert(0, task)
