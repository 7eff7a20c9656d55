"""Each rule rejects a history that breaks it, also beside a fault that does not explain it."""

from __future__ import annotations

import pytest

from tests.swarm.entry_points.holding import Held
from tests.swarm.history import Call, Trouble
from tests.swarm.plan import SetUp
from tests.swarm.promises import Promises
from tests.swarm.workloads import WORKLOADS


def call(at, host, name, *args, result=None, takes=0.01):
    return Call(f"eu-{host}", 0, "node", name, ("key", *args), at, at + takes, result=result)


def hold(at, host, *, takes=1, owned=True, token=None):
    return call(at, host, "hold", 30, False, 0, takes, result=Held(at, at + takes, owned, token), takes=takes)


def broken(calls, *troubles, **set_up):
    promises = Promises(SetUp(**set_up), list(troubles))
    return [violation.rule for workload in WORKLOADS for violation in workload.violations(calls, promises)]


PUT = call(1, 1, "put", "old", None)
LOG_IN = call(1, 1, "log_in")
INCR = call(1, 1, "incr", 4)

# In these, eu-2 has missed something.
UNLESS_CUT_OFF = {
    "the later write wins": [PUT, call(2, 1, "delete"), call(3, 2, "get", result="old")],
    "a value in use stays": [PUT, call(20, 2, "get")],
    "a user stays logged in": [LOG_IN, call(1.1, 2, "visit")],
    "the next request sees a save": [LOG_IN, call(2, 1, "save", 1, result=True), call(3, 2, "visit", result=0)],
    "a log-out is final": [LOG_IN, call(2, 1, "log_out", False), call(3, 2, "visit", result=0)],
    "an invalidation beats an older load": [call(1, 1, "change", result=1), call(2, 2, "load", result=0)],
    "a clear beats an older load": [call(1, 1, "clear", result=1), call(2, 2, "load", result=0)],
    "a lock has one holder": [hold(1, 1, takes=4), hold(2, 2)],
    "fencing tokens rise": [hold(1, 1, token=7), hold(3, 2, token=7)],
    "a free lock is granted": [call(20, 2, "hold", 30, False, 0, 0)],
    "a code is redeemed once": [call(1, 1, "redeem", result=True), call(1, 2, "redeem", result=True)],
    "a code has a winner": [call(20, 1, "redeem", result=False), call(20, 2, "redeem", result=False)],
    "increments add up": [INCR, call(20, 2, "count", result=0)],
}
ALWAYS = {
    "a holder keeps its lock": [hold(1, 2, owned=False)],
    "a read returns only what was written": [PUT, call(2, 2, "get", result="other")],
    "an entry expires": [call(1, 1, "put", "old", 1), call(3.2, 2, "get", result="old")],
    "an increment counts at most once": [INCR, call(2, 2, "count", result=8)],
}


@pytest.mark.parametrize("rule", [*UNLESS_CUT_OFF, *ALWAYS])
def test_only_a_cut_of_the_host_itself_can_be_an_excuse(rule):
    calls = (UNLESS_CUT_OFF | ALWAYS)[rule]
    assert broken(calls) == [rule]
    assert broken(calls, Trouble("cut", "eu-3", 0, 10)) == [rule]
    assert broken(calls, Trouble("cut", "eu-2", 0, 30)) == ([rule] if rule in ALWAYS else [])


@pytest.mark.parametrize(
    ("stop", "cut_ends", "disk", "must_stay"),
    [("crash", 7, False, False), ("crash", 7, True, True), ("deploy", 7, False, True), ("deploy", 20, False, False)],
)
def test_an_unsent_write_needs_a_disk_or_a_close_that_outlasts_the_cut(stop, cut_ends, disk, must_stay):
    troubles = Trouble("cut", "eu-1", 0, cut_ends), Trouble(stop, "eu-1", 5, 21)
    assert bool(broken([PUT, call(40, 2, "get")], *troubles, disk=disk)) == must_stay


def test_a_full_cache_may_lose_a_value_only_if_it_was_not_used_since_it_filled():
    calls = [PUT, call(2, 1, "crawl", 150), call(20, 2, "get")]
    assert not broken(calls, maxsize=150)
    assert broken([*calls, call(5, 1, "get", result="old")], maxsize=150)


@pytest.mark.parametrize("rival_at", [1.001, 5])
def test_a_paused_call_may_not_free_a_code(rival_at):
    rival = call(rival_at, 3, "redeem", result=False, takes=4)
    calls = [call(1, 1, "redeem", result=True), rival, call(20, 2, "redeem", result=True)]
    assert broken(calls, Trouble("pause", "eu-3", rival_at, rival.ended))


@pytest.mark.parametrize(
    ("sharing", "paused", "total", "is_excused"),
    [
        ("process", "eu-2", 16, True),
        ("process", "eu-2", 80, False),
        ("process", "eu-3", 16, False),
        (False, "eu-2", 16, False),
    ],
)
def test_only_a_follower_in_an_outage_may_count_on_its_own(sharing, paused, total, is_excused):
    calls = [INCR, call(2, 1, "incr", 64), call(19, 2, "incr", 16), call(20, 2, "count", result=total)]
    assert bool(broken(calls, Trouble("pause", paused, 10, 19), one_copy_per_host=sharing)) != is_excused
