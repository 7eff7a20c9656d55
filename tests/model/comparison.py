"""Makes each call in the product and in the model, and raises `Difference` unless the results agree."""

import asyncio
import inspect
import re
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, MappingView
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from contextvars import copy_context
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, NamedTuple

from crdtcache.node import assembly_of
from tests.model.application import Application, Design, RedisClient, Source, django_backend, django_snapshot
from tests.model.reference.django import Django
from tests.model.reference.functions import Node
from tests.model.reference.redis import Redis
from tests.model.reference.world import World
from tests.model.set_ups import TENANT, SetUp
from tests.waiting import aeventually, eventually

CLIENTS = ("first", "second")


class Difference(AssertionError):
    """The product has given a result that the model does not allow."""


@dataclass
class Call:
    """`client.way.method(*args, **options)`. `way` is an attribute of the `Application`, or "" for itself."""

    client: str
    way: str
    method: str
    args: list = field(default_factory=list)
    options: dict = field(default_factory=dict)
    #: The product is called in an event loop: through the async version of the method, or with async functions.
    is_async: bool = False
    #: A method of the result, which is called in turn.
    then: Call | None = None
    answer: Any = None  # of the source
    meanwhile: Call | None = None  # made during the first query of the source

    def on(self, target, *, prefers_async: bool = False):
        target = getattr(target, self.way) if self.way else target
        method = getattr(target, f"a{self.method}", None) if prefers_async else None
        method = method or getattr(target, self.method)
        result = method(*self.args, **self.options) if callable(method) else method
        return self.then.on(result, prefers_async=prefers_async) if self.then else result

    def __str__(self) -> str:
        arguments = ", ".join([*map(repr, self.args), *(f"{name}={value!r}" for name, value in self.options.items())])
        path = ".".join(filter(None, [self.client, self.way, self.method])).removesuffix(".__call__")
        return f"{'await ' * self.is_async}{path}({arguments}){f'.{self.then}' if self.then else ''}"


class Outcome(NamedTuple):
    result: Any  # or the exception
    queries: list

    def allows(self, found: Outcome) -> bool:
        if isinstance(self.result, Exception):
            return isinstance(found.result, type(self.result)) and self.queries == found.queries
        return not isinstance(found.result, Exception) and self == found

    def __str__(self) -> str:
        return repr(self.result) + (f" after the queries {self.queries}" if self.queries else "")


class Comparison:
    """One example. `states` are those states of the model that explain all results so far."""

    def __init__(self, set_up: SetUp, loop: asyncio.Runner, world: World, design: Design) -> None:
        self._set_up, self._loop, self._world, self._design = set_up, loop, world, design
        self.states = [world.state]
        self.transcript = [repr(design)]
        self._models = {}
        for client, real in zip(CLIENTS, set_up.clients, strict=True):
            model = self._models[client] = Application(Node(world, client, real.region), design)
            model.django, model.redis = Django(model.node), Redis(Node(world, "redis", real.region))
            model.snapshot = model.node.snapshot
            model.table = lambda routes=model.routes: routes
        self._products = {}
        self._tables = {}
        self.mirrors = ExitStack()

    def product(self, client: str, *, is_async: bool = False) -> Application:
        node = self._set_up.clients[CLIENTS.index(client)]
        if (node, is_async) not in self._products:
            product = self._products[node, is_async] = Application(node, self._design, is_async=is_async)
            product.django, product.redis = django_backend(node), RedisClient(self._set_up.redis)
            product.snapshot = django_snapshot
            if node not in self._tables:
                self._tables[node] = self.mirrors.enter_context(product.routes.mirror())
            product.table = partial(_at_rest, self._tables[node], product.routes)
        return self._products[node, is_async]

    def happen(self, event: str, in_model: Callable[[], None]) -> None:
        """Tell the model of something that has happened to the set-up."""
        self.transcript.append(f"-- {event}")
        self._keep(after for before in self.states for _, after in self._world.outcomes(before, in_model))

    def check(self, call: Call) -> None:
        if self._set_up.has_tenants:
            self._as_another_tenant(call)
        found = self._in_product(call)
        self.transcript.append(f"{call} -> {found}")
        if found.queries:
            self.transcript[-1] += f" with the answer {call.answer!r}" + f", during {call.meanwhile}" * bool(
                call.meanwhile
            )
        before = self.states
        allowed = [each for state in before for each in self._world.outcomes(state, lambda: self._in_model(call))]
        self._keep(after for outcome, after in allowed if outcome.allows(found))
        if not self.states:
            expected = " or ".join(dict.fromkeys(str(outcome) for outcome, _ in allowed))
            text = _shortened("\n".join([*self.transcript, f"but the model expects {expected}"]))
            raise Difference(text) from (found.result if isinstance(found.result, Exception) else None)

    def _as_another_tenant(self, call: Call) -> None:
        """Make `call` with other values in another tenant. For the model, which has only acme, nothing happens."""
        if call.method not in ("cache_clear", "mirrored"):  # one resets the counts of all, the other is acme's mirror
            self.product(call.client, is_async=call.is_async)  # opens that mirror
            has_value = call.method in ("set", "__setitem__", "add", "setdefault", "get_or_set")
            args = [call.args[0], "of globex", *call.args[2:]] if has_value and len(call.args) > 1 else call.args
            with TENANT.set("globex"):
                self._in_product(replace(call, args=args, answer="of globex", meanwhile=None))

    def _keep(self, states) -> None:
        by_outline = defaultdict(list)
        for state in states:
            alike = by_outline[state.outline()]
            if state not in alike:
                alike.append(state)
        self.states = [state for alike in by_outline.values() for state in alike]

    def _in_model(self, call: Call) -> Outcome:
        model = self._models[call.client]

        def interfere(other: Call) -> None:
            with self._world.another_thread():
                other.on(self._models[other.client])

        return _outcome(model, call, lambda: call.on(model), interfere)

    def _in_product(self, call: Call) -> Outcome:
        product, set_up = self.product(call.client, is_async=call.is_async), self._set_up
        refreshes = assembly_of(product.node).flights.background
        if call.meanwhile:
            self.product(call.meanwhile.client)  # `writes` only deletes if a reader is defined while it runs

        def replicate_before_eviction(step: Call) -> None:
            """Otherwise another region may get a write without its value, for which a quick function does not wait."""
            if step.method == "evict" or step.options.get("local"):
                set_up.turn_to(None)

        def interfere(other: Call) -> None:
            replicate_before_eviction(other)
            time.sleep(0.002)  # two nodes' writes in one millisecond are simultaneous, which the model leaves out
            set_up.turn_to(self.product(other.client).node)
            other.on(self.product(other.client))
            set_up.turn_to(product.node)

        def in_another_thread(other: Call) -> None:
            with ThreadPoolExecutor(1) as thread:
                thread.submit(interfere, other).result()

        async def in_loop():
            try:
                result = call.on(product, prefers_async=True)
                return await result if inspect.isawaitable(result) else result
            finally:
                await aeventually(refreshes.is_idle)

        def in_thread():
            try:
                return call.on(product)
            finally:
                eventually(refreshes.is_idle)

        replicate_before_eviction(call)
        set_up.turn_to(set_up.redis_node if call.way == "redis" else product.node)
        run = (lambda: self._loop.run(in_loop(), context=copy_context())) if call.is_async else in_thread
        return _outcome(product, call, run, in_another_thread)


def _at_rest(table, namespace):
    """A mirror has a change a moment after its namespace."""
    eventually(lambda: table == dict(namespace.items()))
    return table


def _outcome(application: Application, call: Call, run: Callable, interfere: Callable[[Call], object]) -> Outcome:
    application.source = Source(call.answer, call.meanwhile and (lambda: interfere(call.meanwhile)))
    try:
        result = run()
        result = list(iter(result)) if isinstance(result, Iterator | MappingView) else result
    except Exception as error:  # noqa: BLE001 - an error is a result too
        result = error
    return Outcome(result, sorted(application.source.queries, key=repr))


def _shortened(text: str) -> str:
    text = re.sub(r"\.{1000,}", lambda dots: f"<{round(len(dots[0]) / 1_000)} kB>", text)
    return re.sub(r"(long){10,}", "<long>", text)
