"""A node knows whether its own change came before the first statement of a transaction, even within one millisecond."""

import itertools

import pytest

from crdtcache import Node
from crdtcache.loading.transactions import tracking
from crdtcache.loading.transactions.tracking import Transaction
from crdtcache.testing import FakeClock


@pytest.mark.parametrize("is_earlier", [True, False])
@pytest.mark.parametrize("change", [lambda _, row: row.cache_clear(), lambda cache, _: cache.invalidate_tags("rows")])
def test_only_a_change_after_the_first_statement_keeps_a_result_out(change, is_earlier):
    cache = Node(clock=FakeClock())
    runs = itertools.count()
    row = cache.cached(key="row", tags=["rows"])(lambda: next(runs))
    row()
    transaction = Transaction()
    steps = [lambda: change(cache, row), lambda: transaction.note("SELECT 1")]
    try:
        for step in steps if is_earlier else reversed(steps):
            step()
        assert [row(), row()] == ([1, 1] if is_earlier else [1, 2])
    finally:
        transaction.end(committed=True)


@pytest.mark.parametrize("age_s", [0, 0.0009, 0.002, 5])
@pytest.mark.parametrize("is_added", [False, True])
def test_a_tag_that_a_load_creates_is_no_change_after_the_first_statement(is_added, age_s, monkeypatch):
    with Node(listen=None, control=False, clock=FakeClock()) as cache:  # only a running node allows for slow clocks
        runs = itertools.count()

        @cache.cached(key="row", tags=[] if is_added else ["rows"])
        def row():
            cache.add_tags(["rows"] if is_added else [])
            return next(runs)

        transaction = Transaction()
        try:
            transaction.note("SELECT 1")
            monkeypatch.setattr(tracking, "now", lambda: transaction.began_s + age_s)
            assert [row(), row()] == [0, 0]
        finally:
            transaction.end(committed=True)
