"""The switch interval is short only during turns, and the application's own comes back exactly."""

import os
import sys
import threading
from contextlib import ExitStack

import pytest

from crdtcache import Node
from crdtcache.native import extension
from crdtcache.process import switch_interval
from crdtcache.process.switch_interval import briefly, end_hurry, hurry
from tests.switching import usual_switch_interval
from tests.system.followers.support import address_of
from tests.waiting import LIMIT_S, eventually

pytestmark = pytest.mark.skipif(extension is None, reason="only the extension shortens the interval")


@pytest.fixture(autouse=True)
def usual():
    before = switch_interval._usual_s()
    sys.setswitchinterval(0.004_321_5)
    yield usual_switch_interval()
    sys.setswitchinterval(before)


def test_each_interval_comes_back_exactly_and_a_short_one_is_left_alone():
    for microseconds in [1, 50, 100, *range(105, 20_000, 7), 10**9]:
        sys.setswitchinterval((microseconds + 0.5) / 1e6)
        own = sys.getswitchinterval()
        assert briefly(sys.getswitchinterval) <= min(own, 0.000_105)
        eventually(lambda: sys.getswitchinterval() == own)  # noqa: B023 - another test's node may still make a turn


def test_it_comes_back_after_an_exception_and_after_a_hurry(usual):
    with pytest.raises(ZeroDivisionError):
        briefly(lambda: 1 / 0)
    eventually(lambda: sys.getswitchinterval() == usual)
    hurry()
    end_hurry()
    eventually(lambda: sys.getswitchinterval() == usual)


def test_the_application_keeps_an_interval_that_it_sets_during_a_turn():
    briefly(sys.setswitchinterval, 0.000_100_5)
    eventually(lambda: round(sys.getswitchinterval() * 1e6) == 100)


def test_an_application_that_saves_the_interval_during_a_turn_restores_its_own(usual):
    for microseconds in range(1_000, 1_020):  # more intervals than there are sentinels
        saved = briefly(sys.getswitchinterval)
        sys.setswitchinterval(microseconds / 1e6)
        briefly(int)
        sys.setswitchinterval(saved)
        briefly(int)
        eventually(lambda: sys.getswitchinterval() == usual)


def test_switch_interval_of_a_node_that_starts_and_ends_during_turns(usual):
    briefly(switch_interval.request, "node", 0.002)
    eventually(lambda: sys.getswitchinterval() == 0.002)
    briefly(switch_interval.release, "node")
    eventually(lambda: sys.getswitchinterval() == usual)


@pytest.mark.skipif(not hasattr(os, "fork"), reason="forks")
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_the_last_of_overlapping_turns_restores_it_and_so_does_a_forked_child(usual):
    node, has_begun, may_end = Node(), threading.Event(), threading.Event()
    other = threading.Thread(target=briefly, args=(lambda: has_begun.set() or may_end.wait(LIMIT_S),))
    other.start()
    has_begun.wait(LIMIT_S)
    briefly(int)
    during = sys.getswitchinterval()
    if not (child := os.fork()):
        at_first = sys.getswitchinterval()
        briefly(int)
        os._exit(not at_first == sys.getswitchinterval() == usual)
    may_end.set()
    other.join()
    assert (during < 0.000_105, os.waitpid(child, 0)[1]) == (True, 0)
    eventually(lambda: sys.getswitchinterval() == usual)
    node.close()


def test_it_is_back_when_nodes_close_in_the_middle_of_their_writes(usual):
    with ExitStack() as stack:
        first = stack.enter_context(Node(listen="127.0.0.1:0", control=False))
        roles = [{"listen": None}] * 3 + [{"follow": True}]
        nodes = [first, *(stack.enter_context(Node([address_of(first)], control=False, **role)) for role in roles)]
        assert all(node.wait_ready(LIMIT_S) for node in nodes)
        for number in range(50):
            nodes[number % 5][number] = number
    eventually(lambda: sys.getswitchinterval() == usual)


def test_closing_keeps_an_interval_that_the_application_has_set_meanwhile():
    before = usual_switch_interval()
    try:
        with Node(listen=None, control=False, switch_interval="1ms"):
            sys.setswitchinterval(0.02)
        assert usual_switch_interval() == pytest.approx(0.02, abs=1e-5)
    finally:
        sys.setswitchinterval(before)
