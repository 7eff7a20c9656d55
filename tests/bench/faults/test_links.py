"""A bad link between two regions costs little more than its detour."""

import pytest

from tests.bench.faults.links import DETOUR_MS, LINK_EVENTS, measure_link, percentile


@pytest.mark.parametrize("name", [name for name in LINK_EVENTS if name != "link-calm"])
@pytest.mark.sampled
def test_deletes_waits_and_partition_ttl_take_the_detour_after_five_seconds(name):
    costs = measure_link(LINK_EVENTS[name], seconds=11)
    assert percentile(costs.deletes_ms, 50) <= 1.5 * DETOUR_MS
    assert percentile(costs.deletes_ms, 99) <= 4 * DETOUR_MS
    assert percentile(costs.waits_ms, 50) <= 1.5 * 2 * DETOUR_MS
    assert costs.loads <= 5
