"""A peer that stalls costs the writer no memory, and delays no other peer."""

import statistics
import time

import pytest
import trio

from tests.system.chaos.crew import FULL, agreed, sized

pytestmark = [pytest.mark.chaos, pytest.mark.slow]


def p50_ms(nanoseconds):
    return statistics.median(nanoseconds) / 1e6


@pytest.mark.sampled
@pytest.mark.parametrize("given_up", [False, True])
async def test_a_stalled_peer_costs_a_cursor(crew, given_up, figure):
    """4 KB values over 500 keys: far more is written than any buffer may keep for the one that does not read.

    Given up or not: a link is closed when it was silent for 3 s (`Tuning.silent_ms`). If it is never closed, a writer
    that waited for it would never serve the other peer.
    """
    seconds, rate, size = sized(5.0, 60.0) if given_up else 2.0, 1_000, 4_000
    # A short log is full before it begins: what fills a long one is there whoever stands still (140 bytes a write).
    tuning = {"log_records": 2_000} | ({} if given_up else {"silent_ms": 600_000})
    a, b, c = await crew.cluster("a", "b", "c", tuning=tuning)
    await c.ask("watch")
    await a.child.send("pace", prefix="k", rate=rate, spread=500, size=size)
    await c.sees(rate)
    usual = await c.sees(sized(1_500, 5_000))
    before = await a.ask("state")
    b.freeze()
    await c.ask("seen")
    await trio.sleep(seconds)
    during = await c.sees(int(seconds * rate))
    await a.wait("until", 1, peers=1 if given_up else 2)
    after = await a.ask("state")
    b.resume()
    resumed = time.monotonic()
    await trio.sleep(1)
    await a.ask("halt")
    await agreed(a, b, c, within=2)
    grown = (after["rss"] - before["rss"]) / 1e6
    figure(
        f"{seconds:g} s still, {seconds * rate * size / 1e6:.0f} MB written: the writer's memory {grown:+.1f} MB, "
        f"p50 at the other peer {p50_ms(usual):.2f} -> {p50_ms(during):.2f} ms, "
        f"equal {time.monotonic() - resumed:.2f} s after SIGCONT (1 s of it under writes)"
    )
    assert grown < 5, f"the writer's memory grew by {grown:.1f} MB for a peer that does not read"
    # A bound against being held up by the one that stalls (3 s until it is given up), not a benchmark.
    assert not FULL or p50_ms(during) < p50_ms(usual) + 100
