"""`deferred` blocks beside other transactions, in requests and as decorators."""

import inspect
import sqlite3
from contextlib import suppress
from contextvars import copy_context

import pytest

from crdtcache import ConfigError
from crdtcache.loading.transactions.tracking import current
from tests.unit.loading.test_fills import request
from tests.unit.loading.transactions.support import WRITE, begun


def test_a_failed_inner_block_keeps_the_outer_one_from_storing(cache):
    with cache.deferred():
        cache.writes("price")(lambda: 7)()
        with suppress(KeyError), cache.deferred():
            raise KeyError
    assert "price" not in cache


def test_a_failed_block_breaks_no_transaction_of_a_database(cache):
    transaction = begun(WRITE)
    with suppress(KeyError), cache.deferred():
        raise KeyError
    assert transaction.intact


@pytest.mark.parametrize(("error", "is_broken"), [(sqlite3.OperationalError(), True), (KeyError(), False)])
def test_only_the_error_of_a_driver_breaks_a_block(cache, error, is_broken):
    with cache.deferred():
        [block] = current()
        assert block.is_broken(error) is is_broken


def test_a_block_of_a_request_may_end_in_another_context(cache):
    block = cache.deferred()
    outside = copy_context()
    with request():
        copy_context().run(block.__enter__)
        outside.run(cache.get_or_set, "of another request", lambda: 1)
        copy_context().run(block.__exit__, None, None, None)
    assert "of another request" in cache


def test_a_decorated_function_stays_async_and_an_async_generator_is_refused(cache):
    async def save():
        pass

    async def rows():
        yield

    assert inspect.iscoroutinefunction(cache.deferred()(save))
    with pytest.raises(ConfigError, match="is a generator"):
        cache.deferred()(rows)
