"""Processes whose clocks are ten minutes off."""

import time

import pytest
import trio

from tests.system.chaos.crew import agreed, eventually, sized

pytestmark = [pytest.mark.chaos, pytest.mark.slow]


_AHEAD_MS = 600_000


async def clock_of(node, corrected_by_ms):
    """Wait until the node corrects its clock by about so much, or by nothing and without suspicion."""

    async def corrected():
        clock = (await node.ask("state"))["clock"]
        if corrected_by_ms:
            assert clock["corrected_by_ms"] == pytest.approx(corrected_by_ms, abs=500), node.name
        else:
            assert clock == {"corrected_by_ms": 0, "suspect": ""}, node.name

    await eventually(corrected, within=1)
    return (await node.ask("state"))["clock"]


async def test_a_clock_ten_minutes_fast_poisons_nobody(crew, figure):
    """It starts so, writes before it meets anybody, and goes by its peers' time from then on."""
    a, b = await crew.cluster("a", "b")
    await a.ask("set", items={"plain": "a", "contested": "a", "doomed": "a"})
    await a.ask("set", items={"expiry": "a"}, ttl=300)
    await b.wait("until", 5, count=4)
    fast = await crew.launch("fast", ahead_ms=_AHEAD_MS, peers=[a.address, b.address])
    await fast.ask("set", items={"contested": "fast", "own": "fast"})
    await fast.ask("delete", keys=["doomed"])
    await fast.ask("fill", prefix="flood", count=200)
    await trio.sleep(sized(1, 15))
    await clock_of(fast, -_AHEAD_MS)
    await agreed(a, b, fast, within=10)
    await a.ask("set", items={"after": "a", "contested": "still a"})
    await agreed(a, b, fast, within=10)
    for node in (a, b, fast):
        values = (await node.ask("get", keys=["plain", "contested", "doomed", "expiry", "own", "after"]))["values"]
        assert values == {"plain": "a", "contested": "still a", "expiry": "a", "own": "fast", "after": "a"}
        state = await node.ask("state")
        assert state["len"] == 205
        for ms, _ in (await node.ask("versions", keys=["contested", "after", "own"]))["versions"]:
            assert ms < time.time() * 1_000 + 1_000, f"{node.name} stamps {ms - time.time() * 1_000:.0f} ms ahead"
        figure(f"{node.name}: {state['stats']['rejected']} rejected, {state['stats']['links_broken']} links closed")
    assert "median" in (await clock_of(fast, -_AHEAD_MS))["suspect"]


@pytest.mark.sampled
@pytest.mark.parametrize("names", ["ab", "abc"])
async def test_a_clock_that_goes_ten_minutes_fast_and_then_slow_harms_nothing(crew, names, figure):
    """The first one's clock is set while everybody writes; it is right again at the end, and so is its node."""
    nodes = await crew.cluster(*names)
    bad, good = nodes[0], nodes[1]
    corrected, expected = [], {}
    for number, ahead_ms in enumerate((_AHEAD_MS, -_AHEAD_MS, 0)):
        await bad.ask("shift", ahead_ms=ahead_ms)
        for node in nodes:
            await node.ask("set", items={f"{number}{node.name}": node.name})
            await node.ask("set", items={f"{number}{node.name} expiry": node.name}, ttl=300)
            expected |= {f"{number}{node.name}": node.name, f"{number}{node.name} expiry": node.name}
        await trio.sleep(0.05)
        await good.ask("set", items={"contested": f"good {number}"})
        await trio.sleep(sized(1.5, 10.0))
        corrected.append(await clock_of(bad, -ahead_ms))
    expected["contested"] = "good 2"
    await agreed(*nodes, within=10)
    for node in nodes:
        assert (await node.ask("get", keys=list(expected)))["values"] == expected, node.name
        state = await node.ask("state")
        assert state["stats"]["rejected"] == 0, node.name
        await clock_of(node, 0)
    figure(
        f"{len(nodes)} nodes: corrected by {[c['corrected_by_ms'] for c in corrected]} ms, nothing lost or dead early"
    )


@pytest.mark.long
@pytest.mark.parametrize("ahead_ms", [-_AHEAD_MS, _AHEAD_MS])
async def test_a_clock_ten_minutes_off_makes_no_storm_of_links(crew, ahead_ms, figure):
    """To who is slow everybody else is fast, and is closed at each write: that may not become the main business."""
    seconds = sized(4.0, 20.0)
    a, _ = await crew.cluster("a", "b")
    off = await crew.launch("off", peers=[a.address], ahead_ms=ahead_ms)
    for node in (a, off):
        await node.child.send("pace", prefix=node.name, rate=50, spread=20)
    await trio.sleep(seconds)
    closed = [(await node.ask("state"))["stats"]["links_broken"] for node in (a, off)]
    figure(f"{ahead_ms / 1000:+g} s off: {closed[0]} + {closed[1]} links closed in {seconds:g} s under writes")
    assert sum(closed) < 10 + 4 * seconds
