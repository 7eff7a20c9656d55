"""Equal nodes with nothing to do: OPEN and EQUAL each ten seconds, no entries, and expiry costs no byte more."""

import pytest
import trio

from tests.system.chaos.crew import agreed, eventually, sized

pytestmark = [pytest.mark.chaos, pytest.mark.slow]

_MOVED = ("sessions", "entries_sent", "entries_received", "slices_made", "pulls", "too_old", "gone", "compared_unequal")


async def stats(*nodes):
    return [(await node.ask("state"))["stats"] for node in nodes]


async def watched(network, nodes, seconds):
    """What each node's counters grew by while nobody touched it for so long, and bytes sent by all per second."""
    before, bytes_ = await stats(*nodes), sum(network.sent(node.name) for node in nodes)
    await trio.sleep(seconds)
    after = await stats(*nodes)
    rate = (sum(network.sent(node.name) for node in nodes) - bytes_) / seconds / len(nodes)
    return [{name: now[name] - then[name] for name in now} for then, now in zip(before, after, strict=True)], rate


async def test_two_equal_idle_nodes_say_little(remote_crew, network, figure):
    seconds, count = sized(6, 61), sized(2_000, 100_000)
    nodes = await remote_crew.cluster("a", "b")
    await nodes[0].ask("fill", within=120, prefix="k", count=count, size=100)
    await nodes[1].ask("fill", within=120, prefix="l", count=count, size=100)
    await agreed(*nodes, within=20)
    await trio.sleep(1.5)  # frontiers of the last writes
    grown, rate = await watched(network, nodes, seconds)
    for node in grown:
        assert {name: node[name] for name in _MOVED} == dict.fromkeys(_MOVED, 0)
    # A comparison that finds nothing is two messages, OPEN and EQUAL; who answers EQUAL has put off its own.
    equal = sum(node["sessions_equal"] for node in grown)
    assert equal <= 1 + seconds // 10
    assert rate <= 2_000
    figure(
        f"{2 * count:,} equal keys, {seconds} s: {2 * equal} repair messages, no lists, no entries, "
        f"{rate:.0f} bytes/s sent by each node, headers included"
    )


@pytest.mark.long
async def test_a_thousand_expiries_a_second_move_no_entry(remote_crew, network, figure):
    """Both nodes let the same thousand go each second, each for itself."""
    seconds, rate = sized(4, 60), 1_000
    nodes = await remote_crew.cluster("a", "b")
    await nodes[0].ask("expiring", within=60, prefix="k", count=seconds * rate, rate=rate, seconds=sized(3, 10))

    async def arrived():
        assert (await stats(nodes[1]))[0]["entries_received"] >= seconds * rate

    await eventually(arrived, within=2)
    await trio.sleep(1)
    grown, bytes_ = await watched(network, nodes, seconds + sized(3, 10) + 4)  # D2: entries die 3 s after expiry
    for node in grown:
        assert {name: node[name] for name in _MOVED} == dict.fromkeys(_MOVED, 0)
        # A busy machine begins to watch when the first have expired.
        assert -node["visible"] >= sized(1, seconds * rate), "too few have died meanwhile"

    async def all_have_died():
        assert [node["visible"] for node in await stats(*nodes)] == [0, 0]

    await eventually(all_have_died, within=10)
    assert bytes_ <= 2_000
    figure(f"{seconds * rate:,} expiries in {seconds} s: no entry moved, {bytes_:.0f} bytes/s sent by each node")
