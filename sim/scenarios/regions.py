"""Several regions: what crosses between them, and by which route."""

from __future__ import annotations

from sim.engine.plan import Plan
from sim.scenarios import scenario
from sim.scenarios.making import make

__all__: list[str] = []


@scenario
def satellite(seed: int, nodes: int | None) -> Plan:
    """Two regions with the default tuning are a round trip of two seconds apart."""
    plan = make("satellite", seed, nodes=nodes or 4, calm_ms=20_000, count=100, regions=2, wan_ms=2_000)
    return plan.but(tuning={}, jitter_percent=5)
