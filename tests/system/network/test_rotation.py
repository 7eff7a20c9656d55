"""A secret is changed by three rolling restarts, under writes: no write is lost, and no node is ever alone."""

import itertools
from contextlib import AsyncExitStack

import trio

from tests.ports import free_port
from tests.system.network.support import Party, running
from tests.waiting import aeventually

STEPS = [(b"old", b"new"), (b"new", b"old"), (b"new",)]


async def test_a_secret_is_changed_under_writes_without_a_loss():
    async with trio.open_nursery() as nursery, AsyncExitStack() as stack:
        nodes = {}
        alone, written, writing = [], [], trio.CancelScope()

        async def start(name, secret):
            peers = [node.driver.address for node in nodes.values()]
            node = Party(name, listen=f"127.0.0.1:{free_port()}", secret=secret, peers=peers or None)
            await stack.enter_async_context(running(node.driver))
            await aeventually(lambda: node.links() == len(peers))
            await aeventually(lambda: all(node.get(key) for key in written))  # as a service waits until it is ready
            nodes[name] = node

        async def write():
            with writing:
                await write_on()

        async def write_on():
            for number in itertools.count():
                for node in list(nodes.values()):
                    node.set((node.name, number), number + 1)
                    written.append((node.name, number))
                    if len(nodes) > 1 and not node.links():
                        alone.append(node.name)
                await trio.sleep(0.006)  # 500 writes a second on three nodes

        for name in "abc":
            await start(name, (b"old",))
        nursery.start_soon(write)
        for secrets in STEPS:
            for name in "abc":
                node = nodes.pop(name)
                await node.driver.stop()
                await start(name, secrets)
        writing.cancel()
        await aeventually(lambda: all(node.get(key) for node in nodes.values() for key in written))
    assert alone == []
    assert len(written) > 100


async def test_one_common_secret_is_enough_and_no_refusal_is_logged(caplog):
    """The two others know one spelling each, as a node of release 0.2.0 and one with a clean file of variables."""
    clean, quoted = Party("clean", secret=b"hush"), Party("quoted", secret=b'"hush"')
    async with running(clean.driver), running(quoted.driver):
        for seed in clean, quoted:
            both = Party("both", secret=(b"hush", b'"hush"'), peers=[seed.driver.address])
            async with running(both.driver):
                await aeventually(both.links)
    both = Party("both", secret=(b"hush", b'"hush"'))
    for secret in b"hush", b'"hush"':
        async with running(both.driver):
            caller = Party("caller", secret=secret, peers=[both.driver.address])
            async with running(caller.driver):
                await aeventually(caller.links)
    assert "refused" not in caplog.text
