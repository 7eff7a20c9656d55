"""Processes that are killed and restarted, one after the other or all the time."""

import time

import pytest
import trio

from tests.system.chaos.crew import agreed, sized

pytestmark = [pytest.mark.chaos, pytest.mark.slow]


@pytest.mark.long
async def test_nodes_that_restart_all_the_time_settle(crew, figure):
    """Three are killed again and again without waiting for anything, one stays: it loses nothing and nobody."""
    kills = sized(9, 30)
    stays, *storm = nodes = await crew.cluster("a", "b", "c", "d")
    await stays.ask("fill", prefix="base", count=2_000)
    await stays.child.send("pace", prefix="a:", rate=100)
    by_name = {node.name: node for node in nodes}
    for number in range(kills):
        name = storm[number % 3].name
        await by_name[name].child.send("pace", prefix=f"{name}{number}:", rate=100)
        await trio.sleep(0.15)
        await crew.kill(by_name[name])
        by_name[name] = await crew.again(by_name[name])
    ended = time.monotonic()
    for node in by_name.values():
        await node.wait("until", 10, peers=3)
    met = time.monotonic()
    await stays.ask("halt")
    await agreed(*by_name.values(), within=10)
    state = await stays.ask("state")
    assert len((await stays.ask("numbers", prefix="base"))["numbers"]) == 2_000
    own = (await stays.ask("numbers", prefix="a:"))["numbers"]
    assert own == list(range(len(own)))
    assert own
    figure(
        f"{kills} kills: all four connected {met - ended:.2f} s after the last restart, "
        f"equal after {time.monotonic() - ended:.2f} s; the one that stayed knows {state['stats']['origins']} origins, "
        f"{state['stats']['members']} members, {state['rss'] / 1e6:.0f} MB"
    )


@pytest.mark.long
async def test_a_rolling_restart_that_waits_for_ready_loses_nothing(crew, figure):
    """No process survives; each is killed once the one before says that it is ready."""
    count = sized(5_000, 50_000)
    nodes = await crew.cluster("a", "b", "c")
    await nodes[0].ask("fill", prefix="k", count=count)
    await agreed(*nodes, within=10)
    digest = (await nodes[0].ask("state"))["digest"]
    took = []
    for number, node in enumerate(nodes):
        await crew.kill(node)
        nodes[number] = await crew.again(node)
        began = time.monotonic()
        took.append(await nodes[number].wait("ready", 10, peers=2) - began)
    for node in nodes:
        state = await node.ask("state")
        assert (state["len"], state["digest"]) == (count, digest), node.name
    figure(f"{count:,} keys, three restarts: ready after {', '.join(f'{s:.2f}' for s in took)} s, nothing lost")
