"""Each test begins outside of any transaction, and has a node without peers."""

import pytest

from crdtcache import Node
from crdtcache.context_variables import assigned
from crdtcache.loading.transactions.tracking import entered
from crdtcache.testing import FakeClock


@pytest.fixture(autouse=True)
def _no_transactions():
    with assigned(entered, ()):
        yield


@pytest.fixture
def clock():
    return FakeClock()


@pytest.fixture
def cache(clock):
    return Node(listen=None, ttl="1h", clock=clock)
