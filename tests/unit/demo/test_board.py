"""The lines of the demo, and the delays that they show."""

import io
import re
from collections import Counter

from crdtcache.demo.board import Board
from crdtcache.demo.measurements import Downtime, Latencies
from crdtcache.demo.scenario import Geography
from crdtcache.demo.verdict import Finding

WORLD = Geography(("eu", "us", "ap"), 2, 0)


def test_the_end_shows_the_delays_and_what_does_not_hold():
    latencies = Latencies(WORLD)
    for ms in (41.0, 42.0, 50.0):
        latencies.add("eu-1", "us-1", 1.0, ms)
    out = io.StringIO()
    Board(out).end(latencies.table(), [Finding("cut", True, "fine", {}), Finding("lost", False, "2 lost", {})])
    text = out.getvalue()
    assert re.search(r"eu to us +42\.0 +49\.8 +40\n", text)
    assert "us to eu" not in text
    assert re.search(r"ok +cut +fine\n +FAILED +lost +2 lost\n +does not hold: lost\n$", text)


def test_a_summary_has_the_shares_of_the_requests():
    board = Board(io.StringIO())
    board.tell_traffic(Counter(requests=200, hits=100, shared=50, saved_us=12_345_000), ["a", "b", "a"])
    assert board.news[0].endswith("50.0% hits, 25.0% on results of other processes, 12 s saved, 2 different digests")


def test_what_was_written_during_an_outage_is_not_timed():
    latencies = Latencies(WORLD)
    latencies.downtimes += [Downtime(["ap-1", "ap-2"], 10.0, 17.0), Downtime(["us-2"], 20.0, 25.0)]
    latencies.add("ap-1", "eu-1", 9.0, 90.0)  # arrived before
    latencies.add("ap-1", "eu-1", 9.95, 6_000.0)  # in flight when the cut came
    latencies.add("ap-1", "eu-1", 12.0, 5_000.0)
    latencies.add("ap-1", "ap-2", 12.0, 1.0)  # the same side
    latencies.add("ap-1", "eu-1", 18.0, 92.0)
    latencies.add("eu-1", "us-2", 21.0, 3_000.0)
    latencies.add("us-2", "us-2", 19.0, 5_000.0)  # from before its restart
    latencies.add("eu-1", "us-1", 21.0, 42.0)
    rows = {(each.source, each.target): (each.samples, each.p50) for each in latencies.table()}
    assert rows == {("ap", "eu"): (2, 91.0), ("ap", "ap"): (1, 1.0), ("eu", "us"): (1, 42.0)}
