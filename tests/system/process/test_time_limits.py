"""The exception of a signal handler reaches the caller wherever it strikes, and costs only that call.

Each call is struck at one place after the other. STRIKES=100000 tries all of them.
"""

import gc
import inspect
import itertools
import os
import sys
import traceback
from collections import UserDict
from contextlib import ExitStack, closing, suppress
from contextvars import ContextVar

import pytest

from crdtcache import ConfigError, Node
from crdtcache.cache.tenants import Tenants, read_for_tenant
from crdtcache.context_variables import assigned
from crdtcache.contrib._shared.first_use import FirstUse
from crdtcache.contrib.lock import Lock
from crdtcache.loading.routes.request_reads import ALL_ATTRIBUTES, ALL_HEADERS, header_reads_of, reads_of
from crdtcache.loading.runs import running
from crdtcache_sim.checks.structure import check_table
from tests.waiting import LIMIT_S, eventually

pytestmark = pytest.mark.slow

STRIKES = int(os.environ.get("STRIKES", "12"))
SECRET = "a secret that is long enough for any check"
_numbers = itertools.count()


class Limit(TimeoutError):
    """It is an `OSError`, like the errors of sockets."""


def strike(call, at):
    """Make `call`, and raise at the place number `at` where Python runs handlers. Returns how many it has passed."""
    places = itertools.count()
    stacks = []

    def profile(frame, event, function):
        # The closing of a generator also counts as a call, but runs no handler.
        is_entry = event == "call" and not frame.f_code.co_flags & inspect.CO_GENERATOR
        # Python runs none between `__enter__` and the body of a `with`.
        is_return = event == "c_return" and function.__name__ != "__enter__"
        if (is_entry or is_return) and next(places) == at:
            stacks.append([f"{each.f_code.co_qualname}:{line}" for each, line in traceback.walk_stack(frame)][:8])
            raise Limit

    gc.disable()  # Python drops an exception that strikes a finalizer
    try:
        sys.setprofile(profile)
        call()
        sys.setprofile(None)
        assert not stacks, f"swallowed in {stacks[0]}"
    except Limit:
        pass
    finally:
        sys.setprofile(None)
        gc.enable()
    return next(places)


def places_of(call, most=STRIKES):
    call()
    count = strike(call, -1)
    return range(1, count, max(1, count // most))


class Row:
    """It needs a pickle, whose loading runs Python code."""

    def __reduce__(self):
        return Row, (), 1

    def __setstate__(self, _):
        pass


@pytest.fixture(scope="module")
def nodes():
    options = {"secret": SECRET, "pickle_key": SECRET, "control": False}
    with Node(listen="127.0.0.1:0", **options) as peer:
        seeds = [peer.status()["address"]]
        with Node(seeds, listen=None, **options) as replica, Node(seeds, follow=True, **options) as follower:
            assert all(node.wait_ready(LIMIT_S) for node in (replica, follower))
            yield {"peer": peer, "replica": replica, "follower": follower}


def cached_call(node):
    load = node.cached(key="price:{number}", ttl=lambda _: 60, tags=["prices"])(lambda number: [number])
    return lambda: (load.invalidate(1), load(1))


def write_through_call(node):
    load = node.cached(key="stock:{number}", tags=["stock:{number}"])(lambda number: [number])
    save = node.writes(key="stock:{number}")(lambda number: [number])
    return lambda: (save(1), load(1))


CALLS = {
    "miss": lambda node: lambda: node.get(next(_numbers)),
    "pickle": lambda node: lambda: (node.set("row", Row()), node.get("row")),
    "pickled list": lambda node: lambda: (node.set("rows", [Row(), 1]), node.get("rows")),
    "incr": lambda node: lambda: node.incr("hits"),
    "add": lambda node: lambda: node.add(next(_numbers), 1, 60, confirm="region"),
    "wait": lambda node: lambda: node.wait_replicated(node.set("a", 1), timeout=LIMIT_S),
    "cached": cached_call,
    "write_through": write_through_call,
}


@pytest.mark.parametrize("name", CALLS)
@pytest.mark.parametrize("role", ["replica", "follower"])
def test_it_reaches_the_caller_and_the_node_goes_on(nodes, role, name):
    node = nodes[role]
    call = CALLS[name](node)
    for at in places_of(call):
        strike(call, at)
        call()
    node["last"] = role + name
    eventually(lambda: nodes["peer"].get("last") == role + name)


@pytest.mark.parametrize("name", ["cached", "write_through"])
def test_the_thread_is_not_left_inside_an_interrupted_load(name):
    call = CALLS[name](Node(listen=None, control=False))
    for at in places_of(call, 100_000):
        strike(call, at)
        assert running() == ()
        call()


@pytest.mark.parametrize("kind", ["cached", "writer"])
def test_an_interrupted_invalidation_leaves_the_guards_of_tenants_on(kind):
    node = Node(tenant=lambda: None, listen=None, control=False)
    load = node.cached(key="price")(lambda: 1)
    call = load.invalidate if kind == "cached" else node.invalidates("price")(lambda: 1)
    for at in places_of(call, 100_000):
        strike(call, at)
        assert read_for_tenant.get() is None
        with pytest.raises(ConfigError, match="outside any tenant"):
            node.get("price")


def test_an_interrupted_check_of_a_lost_tenant_leaves_the_caller_outside_that_tenant(monkeypatch):
    tenant = ContextVar("tenant")  # a user's variable need not have a default
    monkeypatch.setattr("crdtcache.cache.tenants.lost_values", lambda: [(tenant, "acme")])
    tenants = Tenants(lambda: tenant.get(None))

    def call():
        with suppress(ConfigError):
            tenants.suffix()

    for at in places_of(call, 100_000):
        strike(call, at)
        assert tenant.get(None) is None


def test_the_reads_of_a_request_still_count_after_an_interrupted_one():
    class Headers(UserDict):
        pass

    class Request:
        path = "/"

    request = Request()
    headers = Headers(host="shop")
    reads = reads_of(request)
    header_reads = header_reads_of(headers)
    for call in lambda: request.path, lambda: headers["host"]:
        for at in places_of(call, 100_000):
            strike(call, at)
            reads.clear()
            header_reads.clear()
            assert (vars(request) is not None, headers.data) == (True, {"host": "shop"})
            assert (reads[ALL_ATTRIBUTES], header_reads[ALL_HEADERS]) == (1, 1)


def test_a_context_variable_gets_its_former_value_back():
    variable = ContextVar("mode", default="usual")

    def call():
        with assigned(variable, "special"):
            assert variable.get() == "special"

    for at in places_of(call, 100_000):
        strike(call, at)
        assert variable.get() == "usual"


LOCKS = {
    "node": lambda node, name: node.lock(name, ttl=3, renew=True),
    "namespace": lambda node, name: node.namespace("locks").lock(name, ttl=3, renew=True),
    "adapter": lambda node, name: Lock(FirstUse(node, LIMIT_S), 1.0, name, 3, renew=True),
}


@pytest.mark.parametrize(("kind", "is_stacked"), [*((kind, False) for kind in LOCKS), ("node", True)])
def test_no_lock_is_renewed_after_its_block_although_its_object_is_kept(kind, is_stacked):
    with Node(listen=None, control=False) as node:
        kept = [LOCKS[kind](node, "first")]

        def plain(body=int):
            with kept[-1]:
                body()

        def stacked(body=int):
            with ExitStack() as stack:
                stack.enter_context(kept[-1])
                body()

        job = stacked if is_stacked else plain
        places = places_of(job)
        inside = strike(lambda: job(lambda: sys.setprofile(None)), -1)
        # The places around the block itself matter most.
        for at in *places, *range(inside - 15, inside + 15):
            kept.append(LOCKS[kind](node, str(len(kept))))
            strike(job, at)
        gc.collect()
        eventually(lambda: not node)


@pytest.mark.sampled
@pytest.mark.parametrize("policy", ["lru", "sieve"])
@pytest.mark.parametrize("maxsize", [200, 1_200])
def test_a_full_cache_keeps_its_used_values(policy, maxsize):
    node = Node(listen=None, maxsize=maxsize, policy=policy)
    sessions = [f"session:{user}" for user in range(20)]
    node.set_many(dict.fromkeys([*sessions, *range(maxsize - 30)], 1))
    assert all(map(node.get, sessions))

    def job():
        node.get(next(_numbers) % 50)
        node.incr("hits")

    for at in places_of(job, 40):
        strike(job, at)
        with node._state.lock:
            check_table(node._state.table)
    node.set_many({f"new:{number}": 1 for number in range(maxsize // 3)})
    assert all(map(node.get, sessions))


def test_values_that_only_peers_have_used_stay_unused(nodes):
    replica = nodes["replica"]
    nodes["peer"]["unread"] = 1
    eventually(lambda: replica.peek("unread"))
    call = CALLS["incr"](replica)
    for at in places_of(call):
        strike(call, at)
    with replica._state.lock:
        assert not replica._state.table.is_used("unread")


def test_a_subscriber_hears_of_an_interrupted_write_or_of_a_gap():
    with Node(listen=None, control=False) as node:
        events = []
        node.on("set", "lost", call=events.append)
        for at in range(1, 60):
            strike(lambda: node.set("a", at), at)  # noqa: B023
            node["end"] = at
            eventually(lambda: events and events[-1].key == "end")
            assert node.get("a") != at or len(events) > 1
            events.clear()


def test_an_interrupted_start_at_the_first_use_is_made_by_the_next_call():
    with closing(Node(listen=None, control=False)) as node:
        attempts = itertools.count()

        def begin():
            if next(attempts) == 0:
                raise Limit
            node.start()

        node._lifecycle.start_later(begin)
        with pytest.raises(Limit):
            node.get("a")
        node.get("a")
        assert node.running
