"""The clocks of the system: a suspended machine is one whose process stalled, not one whose clock was set."""

import runpy
import time
from types import SimpleNamespace

import freezegun
import pytest

from crdtcache.core.members.clock_correction import Correction
from crdtcache.process import clocks


def test_no_thread_sees_a_suspension_before_its_time_is_added(monkeypatch):
    """To a thread that read the clocks at that moment, the clock would seem to jump by hours, and back again."""
    hour_ns, wall, suspended = 3_600_000_000_000, time.time_ns, clocks.suspended_ns
    clock, seen = clocks.SystemClock(), []

    def look() -> int:
        monkeypatch.setattr(clocks, "suspended_ns", lambda: suspended() + hour_ns)
        seen.append(clock.reading())  # in another thread
        return suspended() + hour_ns

    before = clock.reading()
    monkeypatch.setattr(clocks, "suspended_ns", look)
    monkeypatch.setattr(time, "time_ns", lambda: wall() + hour_ns)
    clock.reading()
    assert seen[0].mono_ns - before.mono_ns >= hour_ns


def test_a_thread_that_is_descheduled_between_the_two_clocks_sees_no_jump(monkeypatch):
    walls_ns = iter([0, 0, 700_000_000])
    monos_ns = iter([0, 700_000_000, 700_000_000])
    with monkeypatch.context() as patch:
        patch.setattr(clocks, "time", SimpleNamespace(time_ns=walls_ns.__next__, monotonic_ns=monos_ns.__next__))
        patch.setattr(clocks, "suspended_ns", int)
        assert clocks.SystemClock().reading() == (700, 700_000_000)


@pytest.mark.parametrize("date", ["2012-01-14", "2040-01-14"])
def test_freezegun_moves_only_the_wall_clock(date):
    """A follower took the frozen date for monotonic time. Its corrected time became negative, and `set` raised."""
    before = (older := clocks.SystemClock()).reading()
    with freezegun.freeze_time(date) as frozen:
        readings = [older.reading(), clocks.SystemClock().reading(), older.reading()]
        assert {each.wall_ms for each in readings} == {1_000 * time.time()}
        frozen.tick(86_400)
        readings.append(older.reading())
    assert all(abs(each.mono_ns - before.mono_ns) < 3_600 * 10**9 for each in [*readings, older.reading()])


def test_a_corrected_clock_adds_its_correction_and_notices_a_jump():
    """With the extension, the readings before the jump are made in C."""
    source = clocks.SystemClock()
    correction = Correction(1_000, source.reading())
    correction.holds = True
    clock = clocks.CorrectedClock(source, correction)
    offset_ms, _ = correction.state
    correction.state = offset_ms, 3_600_000
    before = source.reading()
    reading = clock.reading()
    wall_ms = clock.wall_ms()
    after = source.reading()
    assert before.wall_ms <= reading.wall_ms - 3_600_000 <= wall_ms - 3_600_000 <= after.wall_ms
    assert before.mono_ns <= reading.mono_ns <= after.mono_ns
    correction.state = offset_ms - 7_200_000, 0  # as if the wall clock had been two hours earlier until now
    assert clock.reading().wall_ms < after.wall_ms - 3_600_000


def test_monotonic_time_stays_real_if_a_freeze_has_imported_the_module():
    before_ns = time.monotonic_ns()
    with freezegun.freeze_time("2020-01-01"):
        read_ns = runpy.run_path(clocks.__file__)["_monotonic_ns"]()
    assert before_ns <= read_ns <= time.monotonic_ns()
