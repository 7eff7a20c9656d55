"""The start of a request reads the clocks of the nodes that still exist."""

import gc

import pytest

from crdtcache.core.order import Moment
from crdtcache.process.request_start import RequestStart, note_starts_for


class Clock:
    def __init__(self):
        self.cycle = self

    def now_in_request(self):
        return Moment(7, 5)


@pytest.mark.parametrize("allocations", range(8))
def test_a_node_may_be_collected_while_a_request_starts(allocations):
    kept = Clock()
    note_starts_for(kept)
    usual = gc.get_threshold()
    gc.collect(0)
    for _ in range(30):
        note_starts_for(Clock())
    gc.set_threshold(gc.get_count()[0] + allocations)
    try:
        start = RequestStart()
    finally:
        gc.set_threshold(*usual)
    assert start.moment_of(kept) == Moment(7, 5)
