"""A transaction with an old snapshot calls a cached function, while another caller changes the row."""

import contextvars
import itertools
import time
from contextlib import contextmanager

import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.orm import Session

from crdtcache import Node
from crdtcache.loading.misses.run_and_store import Execution
from crdtcache.testing import Simulation, sleep


class Stock:
    def __init__(self, cache, rows):
        self.rows = rows
        self.count = cache.cached(ttl="1h", key="count:{item}", ignore=["snapshot"])(
            lambda item, snapshot: snapshot[item]
        )

    @contextmanager
    def snapshot(self):
        engine = create_engine("sqlite://")
        with Session(engine) as session:
            session.execute(text("select 1"))
            yield dict(self.rows)
        engine.dispose()

    def show(self, after_s=0.0):
        with self.snapshot() as snapshot:
            time.sleep(after_s)
            return self.count("nail", snapshot)

    def sell_out(self):
        self.rows["nail"] = 0
        self.count.invalidate("nail", None)


@pytest.mark.parametrize("check", [0, 1], ids=["at the miss", "before the run"])
def test_a_commit_right_after_a_check_of_the_snapshot_beats_the_load(monkeypatch, check):
    checks = itertools.count()
    stock = Stock(Node(), {"nail": 5})
    is_private = Execution.is_private

    def check_and_commit(*arguments):
        verdict = is_private(*arguments)
        if next(checks) == check:
            contextvars.Context().run(stock.sell_out)
        return verdict

    monkeypatch.setattr(Execution, "is_private", check_and_commit)
    assert stock.show() == 5
    assert stock.show() == 0


def test_a_slow_clock_does_not_put_a_commit_before_the_snapshot():
    rows = {"nail": 5}
    with Simulation(lambda cache: Stock(cache, rows), 2, one_copy_per_host="process") as sim:
        reader, seller = sim.hosts
        sim.fault("skew", seller, 60, by=-0.2)
        sleep(2)
        showing = sim.request(Stock.show, 0.05, at=reader)
        sleep(0.02)
        sim.call(Stock.sell_out, at=seller)
        sleep(1)
        assert showing.result == 5
        assert sim.call(Stock.show, at=reader) == 0
