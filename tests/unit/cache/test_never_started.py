"""A node that has peers but was never started says so at its first wait."""

from __future__ import annotations

import asyncio

import pytest

from crdtcache import Node
from crdtcache.node import assembly_of
from crdtcache.runtime import lifecycle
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
    assert caplog.text.count("never started") == 1
    assert assembly_of(node).lifecycle not in lifecycle._with_peers


def test_a_wait_without_an_end_says_it_too(caplog):
    async def main():
        waiting = asyncio.create_task(Node(["127.0.0.1:1"], listen=None).aready(None))
        await aeventually(lambda: "never started" in caplog.text)
        assert waiting.cancel()

    asyncio.run(main())
