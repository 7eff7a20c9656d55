"""A node that has peers but was never started says so at its first wait, or after some seconds of use."""

import asyncio

import pytest

from crdtcache import Node
from crdtcache.cache.state import missing_start
from crdtcache.node import assembly_of
from tests.waiting import aeventually

WAITS = {
    "wait_ready": lambda node: node.wait_ready(0),
    "aready": lambda node: asyncio.run(node.aready(0)),
    "wait_replicated": lambda node: node.wait_replicated(timeout=0),
    "wait_seen": lambda node: node.wait_seen("0000000000000001-0000000000000001", 0),
}


@pytest.mark.parametrize("wait", WAITS.values(), ids=WAITS)
def test_it_is_said_once_and_not_again_at_exit(wait, caplog):
    wait(Node(listen=None))
    node = Node(["127.0.0.1:1"], listen=None)
    node["a"] = 1
    assert "never started" not in caplog.text
    wait(node), wait(node)
    assembly_of(node).lifecycle.warn_of_unsent()
    assert caplog.text.count("never started") == 1


USES = {
    "hit": lambda node: node["a"],
    "miss": lambda node: node.get("b"),
    "in": lambda node: "a" in node,
    "set": lambda node: node.set("a", 2),
    "cached": lambda node: node.cached(key="a")(lambda: 1)(),
}


@pytest.mark.parametrize("use", USES.values(), ids=USES)
def test_a_use_after_some_seconds_says_it(use, caplog, monkeypatch):
    monkeypatch.setattr(missing_start, "now", lambda: 0.0)
    node = Node(["127.0.0.1:1"])
    for _ in range(100):
        node["a"] = 1
    use(node)
    assert "never started" not in caplog.text
    monkeypatch.setattr(missing_start, "now", lambda: 3.0)
    for _ in range(2):
        use(node)
        assert caplog.text.count("never started") == 1


def test_a_wait_without_an_end_says_it_too(caplog):
    async def main():
        waiting = asyncio.create_task(Node(["127.0.0.1:1"], listen=None).aready(None))
        await aeventually(lambda: "never started" in caplog.text)
        assert waiting.cancel()

    asyncio.run(main())
