"""Counters: all nodes add to one number, and it is exact after a cut and a kill."""

import time

import pytest
import trio

from tests.system.chaos.crew import bounded_wait, sized

pytestmark = [pytest.mark.chaos, pytest.mark.slow]

_REGIONS = sized({"a": 2, "b": 2, "c": 1}, {"a": 5, "b": 4, "c": 1})
_TIMES = sized(40, 400)  # each process counts so often, in four parts


async def count(nodes):
    """A quarter of the increments of each of `nodes`, all at once."""
    async with trio.open_nursery() as all_at_once:
        for node in nodes:
            all_at_once.start_soon(lambda node=node: node.ask("count", key="hits", times=_TIMES // 4))


async def shows(nodes, total, within=20, last_words=0):
    """Wait until all `nodes` show that total, or one that is greater by up to `last_words`."""
    end = time.monotonic() + bounded_wait(within)
    shown = {}
    while len(sums := set(shown.values())) != 1 or not total <= (sums.pop() or 0) <= total + last_words:
        assert time.monotonic() < end, f"the total is {total}, and these are shown: {shown}"
        await trio.sleep(0.02)
        shown = {node.name: (await node.ask("get", keys=["hits"]))["values"].get("hits") for node in nodes}


@pytest.mark.long
async def test_a_counter_of_three_regions_is_exact_after_a_cut_and_a_kill(remote_crew, network, figure):
    """Region c is one node. It is killed before the heal, so what it counts during the cut is lost.

    But the system may still send what had waited in a socket of the killed process.
    """
    nodes = []
    for region, size in _REGIONS.items():
        for number in range(size):
            seeds = [node.address for node in nodes]
            place = {"site": region, "port": 2738 + number, "region": region}
            nodes.append(await remote_crew.launch(f"{region}{number}", peers=seeds, **place))
    a, b, (c,) = ([node for node in nodes if node.name[0] == region] for region in "abc")
    for node in nodes:
        await node.wait("ready", 20, peers=len(nodes) - 1)
    quarter = _TIMES // 4
    await count(nodes)
    await shows(nodes, before := len(nodes) * quarter)

    network.cut("b")
    network.cut("c")
    await count(nodes)
    await shows(a, before + len(a) * quarter)
    await shows(b, before + len(b) * quarter)
    await shows([c], before + quarter)
    await remote_crew.kill(c)
    c = await remote_crew.again(c)

    network.heal("b")
    network.heal("c")
    nodes = [*a, *b, c]
    began = time.monotonic()
    await count(nodes)
    await count(nodes)
    total = len(nodes) * _TIMES - quarter
    await shows(nodes, total, last_words=quarter)
    took = time.monotonic() - began
    figure(f"{len(nodes)} processes, {_TIMES} increments each: all show {total:,} after {took:.2f} s")
    await trio.sleep(1)
    await shows(nodes, total, within=1, last_words=quarter)
