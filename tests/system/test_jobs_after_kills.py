"""A replica that was killed and replaced does not count as a host that `confirm="all"` cannot reach."""

import pytest

from crdtcache.testing import Simulation, sleep
from tests.system.test_winners import PRODUCTION, run_once


@pytest.mark.parametrize("regions", [["eu"], ["eu", "us"]])
@pytest.mark.parametrize("kind", ["kill", "crash"])
def test_a_job_has_a_winner_after_the_kills_of_all_replicas_but_not_in_a_cut(regions, kind):
    with Simulation(lambda cache: cache, 2, regions=regions, **PRODUCTION) as sim:
        for host in sim.hosts:
            sleep(10)
            sim.fault(kind, host, 0.2, process="replica" if kind == "kill" else None)
        sleep(20)
        assert [sim.call(run_once, "monday", at=host) for host in sim.hosts] == [True, False]
        sim.fault("cut", sim.hosts[0], 100)
        sleep(30)
        assert [sim.call(run_once, "tuesday", at=host) for host in sim.hosts] == [None, None]


def test_the_replicas_of_a_host_that_restarts_behind_a_cut_are_no_majority():
    with Simulation(lambda cache: cache, 3, workers=3) as sim:
        sleep(3)
        sim.fault("crash", sim.hosts[2], 2)
        sim.fault("cut", sim.hosts[2], 100)
        sleep(40)
        assert [sim.call(run_once, "monday", at=host) for host in sim.hosts] == [True, False, None]
