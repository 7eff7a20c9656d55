"""Carries out a plan in a `Simulation`, and judges what has happened."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from itertools import product
from math import inf

from crdtcache import NoAnswer, native
from crdtcache.testing import Simulation, sleep
from crdtcache.testing.engine.shrinking import fewer
from tests.swarm import outside
from tests.swarm.clients import AT_THE_END
from tests.swarm.entry_points import ENTRY_POINTS, django_cache
from tests.swarm.history import Call, Trouble, Violation
from tests.swarm.plan import Fault, Plan, Request, SetUp
from tests.swarm.promises import RECOVERY_S, RESTARTS, SPREAD_S, Promises
from tests.swarm.workloads import WORKLOADS
from tests.swarm.workloads.sessions import NEED_A_COOKIE

_SERVICE = "tests.swarm.service"
_PATIENCE_S = 120  # for faults and requests to end
_START_S = 10  # for a killed host to get ready, once all others have recovered
_POLL_S = 0.25


@dataclass(frozen=True)
class Outcome:
    plan: Plan
    calls: list[Call]
    troubles: list[Trouble]
    log: list
    violation: Violation | None

    def story(self) -> str:
        lines = [(each.began, str(each)) for each in (*self.calls, *self.troubles)]
        lines += [(each.time, f"{each.time:7.3f} {'':7}  {each.process} logs: {each.text}") for each in self.log]
        return "\n".join([str(self.plan.set_up), *(text for _, text in sorted(lines))])


def run(plan: Plan) -> Outcome:
    simulation = _simulation(plan)
    outside.current = outside.Outside(plan.set_up, lambda: simulation.now)
    with django_cache.configured(plan.set_up), simulation:
        operator = _Operator(simulation)
        operator.carry_out(plan)
        calls = operator.calls()
        troubles = operator.troubles()
        log = list(simulation.log)
    violation = next(_violations(calls, Promises(plan.set_up, troubles), log), None)
    return Outcome(plan, calls, troubles, log, violation)


def shrunk(outcome: Outcome, most_runs: int = 80) -> Outcome:
    """A run with fewer steps that breaks the same rule."""
    best = outcome
    runs = 0

    def still_fails(steps: tuple) -> bool:
        nonlocal best, runs
        runs += 1
        if runs > most_runs:
            return False
        attempt = run(replace(outcome.plan, steps=steps))
        if attempt.violation and attempt.violation.rule == outcome.violation.rule:
            best = attempt
        return best is attempt

    keys = {each.key for each in outcome.violation.evidence if isinstance(each, Call)}

    def is_related(step: Request | Fault) -> bool:
        return isinstance(step, Fault) or step.args[0] in keys or step.name in ("clear", "crawl")

    still_fails(tuple(filter(is_related, outcome.plan.steps)))
    fewer(best.plan.steps, still_fails)
    return best


def _simulation(plan: Plan) -> Simulation:
    set_up = plan.set_up
    settings = {"one_copy_per_host": set_up.one_copy_per_host}
    if set_up.disk:
        settings["path"] = "/cache"
    if set_up.maxsize:
        settings["maxsize"] = set_up.maxsize
    return Simulation(
        _SERVICE,
        modules=[_SERVICE],
        seed=plan.seed,
        n=set_up.n,
        regions=set_up.regions,
        workers=set_up.workers,
        shared_memory=set_up.shared_memory and native.extension is not None,
        **settings,
    )


class _Operator:
    """Makes each step at its time. As the manual demands, a deploy waits until the former one is ready."""

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self._requests = []  # pairs of the plan's step and the simulation's
        self._faults = []
        self._waiting_deploys: list[Fault] = []

    def carry_out(self, plan: Plan) -> None:
        start = self._simulation.now
        for step in (step for step in plan.steps if step.at != AT_THE_END):
            self._wait_until(start + step.at)
            if isinstance(step, Request):
                self._request(step)
            elif step.kind == "deploy":
                self._waiting_deploys.append(step)
            else:
                self._strike(step)
        self._wait_for_all()
        recovered = max((trouble.ended + RECOVERY_S for trouble in self.troubles()), default=0)
        if recovered < inf:
            self._wait_until(max(recovered, self._simulation.now) + 3 * SPREAD_S)
        self._wait_for_workers(plan.set_up)
        for step in plan.steps:
            if step.at == AT_THE_END:
                self._request(step)
        self._wait_for_all()

    def calls(self) -> list[Call]:
        return [
            Call(
                *step[1:],
                began=made.began,
                ended=inf if made.ended is None else made.ended,
                ok=made.answered and made.error is None,
                result=made.result,
                error=made.error,
            )
            for step, made in self._requests
            if made.answered or made.ended != made.began or step.at == AT_THE_END  # else its worker was down
        ]

    def troubles(self) -> list[Trouble]:
        return [
            Trouble(step.kind, step.place, made.began, inf if made.ended is None else made.ended, step.by)
            for step, made in self._faults
        ]

    def _request(self, step: Request) -> None:
        if step.name in NEED_A_COOKIE and step.args[0] not in outside.current.cookies:
            return
        handler = getattr(ENTRY_POINTS[step.entry_point], step.name)
        self._requests.append((step, self._simulation.request(handler, *step.args, at=step.host, worker=step.worker)))

    def _strike(self, step: Fault) -> None:
        self._simulation.fault(step.kind, step.place, step.lasts, by=step.by)
        sleep(1e-6)  # a deploy begins in a thread of its own
        self._faults.append((step, self._simulation.steps[-1]))

    def _wait_until(self, moment: float) -> None:
        while self._waiting_deploys:
            if all(made.ended is not None for step, made in self._faults if step.kind == "deploy"):
                self._strike(self._waiting_deploys.pop(0))
            elif self._simulation.now + _POLL_S <= moment:
                sleep(_POLL_S)
            else:
                break
        sleep(max(0, moment - self._simulation.now))

    def _wait_for_all(self) -> None:
        deadline = self._simulation.now + _PATIENCE_S
        while self._simulation.now < deadline and self._is_busy():
            self._wait_until(self._simulation.now + _POLL_S)

    def _wait_for_workers(self, set_up: SetUp) -> None:
        """A crash ends when its host starts again. A load balancer sends no requests until that host is ready."""
        deadline = self._simulation.now + _START_S
        for host, worker in product(set_up.hosts, range(set_up.workers)):
            while self._simulation.now < deadline and self._is_down(host, worker):
                sleep(_POLL_S)

    def _is_down(self, host: str, worker: int) -> bool:
        probe = self._simulation.request(bool, at=host, worker=worker)
        return probe.ended is not None and not probe.answered

    def _is_busy(self) -> bool:
        return bool(self._waiting_deploys) or any(made.ended is None for _, made in self._faults + self._requests)


def _violations(calls: list[Call], promises: Promises, log: list) -> Iterator[Violation]:
    for record in log:
        if "Traceback" in record.text:
            yield Violation("the product logs no exception", (record.process, record.text))
    for trouble in promises.troubles(inf, inf):
        yield Violation("a restarted host gets ready", (trouble,))
    for call in calls:
        if not call.ok and not _may_fail(call, promises):
            yield Violation("a call succeeds, except in an outage", (call,))
    for workload in WORKLOADS:
        yield from workload.violations(calls, promises)


def _may_fail(call: Call, promises: Promises) -> bool:
    troubles = promises.troubles(call.began, call.ended)
    if call.error is None:
        return call.ended < inf and any(each.kind in RESTARTS and each.strikes(call.host) for each in troubles)
    return isinstance(call.error, NoAnswer) and bool(troubles)
