"""A follower asks for many keys in few round trips."""

import pytest

from crdtcache.runtime.views.at_upstream import AtUpstream
from tests.system.followers.support import led

pytestmark = pytest.mark.usefixtures("long_timeouts")

ITEMS = {str(number): number for number in range(600)}


@pytest.mark.parametrize("maxsize", [100, 10_000])
@pytest.mark.parametrize(
    "namespace", [lambda node: node, lambda node: node.namespace("user")], ids=["node", "namespace"]
)
@pytest.mark.parametrize(
    "read", [lambda it: dict(it.items()), lambda it: it.get_many(ITEMS)], ids=["items", "get_many"]
)
def test_no_key_is_asked_for_alone(read, namespace, maxsize, monkeypatch):
    alone, ask = [], AtUpstream.ask
    monkeypatch.setattr(AtUpstream, "ask", lambda line, key, **how: alone.append(key) or ask(line, key, **how))
    with led(maxsize=maxsize) as (replica, follower):
        namespace(replica).update(ITEMS)
        assert read(namespace(follower)) == ITEMS
    assert alone == []
