"""One bad host, or one bad query, costs the healthy hosts little."""

import pytest

from tests.bench.faults.costs import Costs, measure
from tests.bench.faults.events import EVENTS, TIMEOUT_S
from tests.bench.faults.fleet import SMALL


def costs_of(name: str, seconds: int) -> Costs:
    costs = measure(EVENTS[name]._replace(seconds=seconds), SMALL)
    assert (costs.log_outs(), costs.errors()) == (0, 0)
    return costs


@pytest.mark.long
def test_log_ins_do_not_wait_for_a_slow_host_after_ten_seconds():
    costs = costs_of("slow", 16)
    assert costs.ms(100, "log_in") > 250
    assert costs.after(10).ms(50, "log_in") < 10


@pytest.mark.long
def test_partition_ttl_ends_soon_after_a_pod_is_killed():
    assert not costs_of("killed", 36).after(25).abnormal()


@pytest.mark.long
def test_a_pod_that_has_not_started_costs_nothing():
    costs = costs_of("listed", 20)
    assert (costs.abnormal(), costs.warnings) == ([], [])


@pytest.mark.long
def test_a_region_that_returns_logs_nobody_out_and_has_kept_no_new_value_out():
    costs = costs_of("return", 75)
    assert costs.after(67).loads("roles") < 50 < costs.loads("roles"), "the cut has begun and ended"
    # The heal at 60 s brings the region's old keys. A key GC round that meets them may forget some recent rows.
    assert costs.outside(60, 64).loads("rows") <= 2
    assert costs.loads("rows") <= 6


@pytest.mark.long
def test_a_full_cache_keeps_new_values_after_a_crash():
    assert costs_of("crash", 30).after(15).loads("rows") <= 5


@pytest.mark.long
def test_no_caller_waits_for_more_than_one_other_run_that_times_out():
    assert TIMEOUT_S <= costs_of("timeouts", 1).ms(100, "menu") / 1_000 < 2 * TIMEOUT_S + 0.5


def test_a_query_that_hangs_holds_only_its_own_callers_and_for_five_seconds():
    costs = costs_of("hang", 6)
    assert costs.ms(100, "menu") < 5_500
    assert {each.name for each in costs.abnormal()} == {"menu"}
    assert not costs.warnings
