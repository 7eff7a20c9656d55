"""A close warns of unconfirmed changes only if its handover has run out of time."""

from itertools import chain, repeat

import pytest

from crdtcache.core.full_cache.handover import Handover
from tests.memory import MemoryCluster


@pytest.mark.parametrize(("first_step", "warns"), [(True, False), (False, True)])
def test_a_handover_that_was_done_stays_done(first_step, warns, monkeypatch, caplog):
    """A later step may wait again, as when a new measurement of the round trip prolongs the time for answers."""
    steps = chain([first_step], repeat(False))
    with MemoryCluster(2, close_timeout=0.5) as cluster, monkeypatch.context() as patch:
        cluster[0]["price"] = 10
        assert cluster.converged()
        patch.setattr(Handover, "step", lambda *_: next(steps))
        cluster[0].close()
        assert ("closing before another node" in caplog.text) == warns
