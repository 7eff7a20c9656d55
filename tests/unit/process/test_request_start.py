"""The start of a request reads the clocks of the nodes that still exist."""

import gc

import pytest

from crdtcache.core.order import Moment
from crdtcache.process.request_start import RequestStart, note_starts_for


class Clock:
    def __init__(self):
        self.cycle = self

    def known_stamps(self):
        return 7, 5

    def ago(self, _age_ms, last_stamp, heard):
        return Moment(0, last_stamp, heard)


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
    assert start.moment_of(kept) == Moment(0, 7, 5)
