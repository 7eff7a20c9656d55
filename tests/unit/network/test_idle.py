"""A driver without writes sleeps until its deadline, and a write that moves the deadline ends that sleep."""

import pytest
import trio

from crdtcache.tuning import Tuning
from tests.system.network.support import Party, running
from tests.unit.network.test_driver import in_memory  # noqa: F401

pytestmark = pytest.mark.usefixtures("in_memory")

USUAL = Tuning()


async def timer_runs(party, seconds):
    runs = []
    party.driver._tick = lambda: runs.append(None)
    await trio.sleep(seconds)
    return len(runs)


async def test_a_lone_node_wakes_once_a_second_also_after_a_burst_of_writes(autojump_clock):
    alone = Party("a", tuning=USUAL)
    async with running(alone.driver):
        for number in range(100):
            alone.set(number, 1)
            await trio.sleep(0.01)
        await trio.sleep(5)
        assert await timer_runs(alone, 20) <= 21


async def test_idle_peers_share_their_wake_ups(autojump_clock):
    first = Party("a", tuning=USUAL)
    async with running(first.driver):
        others = [Party(name, peers=[first.driver.address], tuning=USUAL) for name in "bcd"]
        async with running(others[0].driver), running(others[1].driver), running(others[2].driver):
            await trio.sleep(10)
            assert first.links() == 3
            assert await timer_runs(first, 20) <= 20 * 4


@pytest.mark.thorough
@pytest.mark.parametrize("peers", [0, 1])
@pytest.mark.parametrize("burst", [0, 5, 40])
async def test_expiry_is_on_time_wherever_in_a_doze_the_write_falls(autojump_clock, peers, burst):
    writer = Party("a", tuning=USUAL)
    async with running(writer.driver):
        other = Party("b", peers=[writer.driver.address] * peers or None, tuning=USUAL)
        async with running(other.driver):
            for turn in range(1, 8):
                await trio.sleep(3.07)
                for number in range(burst):
                    writer.set(number, 1)
                    await trio.sleep(0.001)
                writer.set("brief", turn, writer.clock.reading().wall_ms + 10)
                await trio.sleep(0.02 + 2 * USUAL.sweep_ms / 1_000)
                assert [len(each.changes("expired")) for each in (writer, other)] == [turn, turn * peers]
