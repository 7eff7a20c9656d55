"""A node with peers starts at its first use, unless its program has started it."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest
import trio

from crdtcache import ConfigError, Node
from tests.waiting import LIMIT_S, eventually

USES = {
    "get": lambda node: node.get("a"),
    "in": lambda node: "a" in node,
    "set": lambda node: node.set("a", 1),
    "set_many": lambda node: node.set_many({"a": 1}),
    "incr": lambda node: node.incr("a"),
    "len": len,
    "cached": lambda node: node.cached(key="answer")(lambda: 42)(),
    "afetch": lambda node: asyncio.run(node.afetch("a")),
    "wait_ready": lambda node: node.wait_ready(0),
}


@pytest.fixture(scope="module")
def service():
    with Node(listen="127.0.0.1:0", control=False) as node:
        yield node


@pytest.fixture
def node(service):
    node = Node([service.status()["address"]], listen=None, control=False)
    yield node
    node.close()


@pytest.mark.parametrize("use", USES.values(), ids=USES)
def test_each_use_starts_it(node, use):
    use(node)
    assert node.running


def test_a_look_at_it_and_a_decorator_do_not(node):
    node.cached(key="answer")(lambda: 42), node.namespace("user"), node.stats(), node.peers, repr(node)
    assert node.status()["state"] == "new"


def test_threads_that_use_it_first_do_not_win_a_code_that_is_taken(service, node):
    service["code"] = "used"
    with ThreadPoolExecutor(4) as threads:
        assert list(threads.map(lambda number: node.add("code", number), range(4))) == [False] * 4
    eventually(lambda: node.get("code") == "used")


def test_it_still_runs_in_the_trio_loop_of_its_program(node):
    async def main():
        async with node:
            assert await node.aready(LIMIT_S)
            return node.status()["mode"]

    assert trio.run(main) == "trio"


def test_a_close_before_the_first_use_is_final(node):
    node.close()
    node["a"] = 1
    assert (node.get("a"), node.running) == (None, False)


def test_each_use_raises_if_it_cannot_start(service):
    address = service.status()["address"]
    node = Node([address], listen=None, control=False, resp=address)  # that port is taken
    for _ in range(2):
        with pytest.raises(ConfigError):
            node.get("a")
