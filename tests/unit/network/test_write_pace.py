"""Writes wait for a shared frame only if their own frames would cost too much."""

import pytest

from crdtcache.network import write_pace
from crdtcache.network.write_pace import MOST_HELD, WritePace
from crdtcache.timeouts import TIMEOUTS


class Sender:
    """Uses a `WritePace` as the drivers do, on a clock of its own."""

    def __init__(self):
        self.at_s = 0.0
        self.pace = WritePace()

    def delayed_writes(self, count, *, gap_s, cost_s):
        delayed = 0
        for _ in range(count):
            self.pass_time(gap_s)
            if self.pace.joins():
                delayed += 1
            elif self.pace.take_turn():
                self.pace.note_push(cost_s)
            else:
                self.pace.is_holding = True
                delayed += 1
        return delayed

    def pass_time(self, seconds):
        end_s = self.at_s + seconds
        while self.pace.is_holding and self.pace.due_s <= end_s:
            self.at_s = self.pace.due_s
            has_company = self.pace.has_company
            self.pace.is_holding = False
            self.pace.take_turn()
            if has_company:
                self.pace.expect_more()
        self.at_s = end_s


@pytest.fixture
def sender(monkeypatch):
    made = Sender()
    monkeypatch.setattr(write_pace, "now", lambda: made.at_s)
    return made


def test_cheap_frames_leave_at_once(sender):
    assert sender.delayed_writes(1_000, gap_s=0.001, cost_s=0.0001) == 0


def test_the_same_stream_shares_frames_if_they_are_costly(sender):
    assert sender.delayed_writes(1_000, gap_s=0.001, cost_s=0.001) > 900


@pytest.mark.parametrize(("gap_s", "are_delayed"), [(0.001, True), (1.1 * TIMEOUTS.shared_frame_s, False)])
def test_only_a_stream_of_results_shares_frames_that_are_cheap(sender, gap_s, are_delayed):
    sender.pace = WritePace(is_for_results=True)
    delayed = sender.delayed_writes(1_000, gap_s=gap_s, cost_s=0.0001)
    assert delayed > 900 if are_delayed else delayed == 0


def test_writes_leave_at_once_again_when_a_stream_slows_down(sender):
    assert sender.delayed_writes(1_000, gap_s=0.0002, cost_s=0.0001) > 900
    assert sender.delayed_writes(1_000, gap_s=0.003, cost_s=0.0001) < 10


def test_one_pause_of_the_process_delays_no_later_write(sender):
    sender.delayed_writes(100, gap_s=0.001, cost_s=0.0001)
    sender.pace.note_push(5.0)
    assert sender.delayed_writes(1_000, gap_s=0.001, cost_s=0.0001) == 0


def pushes_at_once(pace):
    return sum(pace.take_turn() for _ in range(100))


@pytest.mark.parametrize("idle_s", [1, 1_000])
def test_a_pause_earns_only_one_burst(sender, idle_s):
    pushes_at_once(sender.pace)
    sender.at_s += idle_s
    assert pushes_at_once(sender.pace) in (32, 33)  # the last is due at this very moment, give or take a rounding


def test_no_write_waits_longer_than_the_limit_however_costly_a_push_is(sender):
    for _ in range(100):
        sender.pace.note_push(5.0)
    pushes_at_once(sender.pace)
    assert 0 < sender.pace.due_s <= TIMEOUTS.shared_frame_s * 1.001


def test_a_write_is_left_only_to_a_push_that_is_still_to_come(sender):
    pace = sender.pace
    pushes_at_once(pace)
    assert not pace.joins()
    pace.expect_more()
    assert pace.due_s == TIMEOUTS.shared_frame_s
    assert pace.joins()
    sender.at_s = pace.due_s
    assert not pace.joins()


def test_the_write_that_fills_a_frame_does_not_wait(sender):
    for _ in range(2):
        sender.pace.expect_more()
        assert [sender.pace.joins() for _ in range(MOST_HELD)] == [True] * (MOST_HELD - 1) + [False]


def test_writes_are_held_again_only_if_more_have_come_than_could_be_pushed(sender):
    pace = sender.pace
    pace.expect_more()
    pace.joins()
    assert not pace.has_company
    for _ in range(MOST_HELD):
        pace.joins()
    assert pace.has_company
    pace.is_holding = False
    assert not pace.has_company
    sender.at_s = pace.due_s
    assert pace.take_turn()
    pace.is_holding = True
    assert not pace.has_company
    pace.joins()
    assert pace.has_company
