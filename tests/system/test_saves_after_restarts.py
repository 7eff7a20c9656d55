"""A new worker takes an old value from `put`, unless a tag may have been invalidated since."""

from types import SimpleNamespace

import pytest

from crdtcache.testing import Simulation, sleep


def service(cache):
    return SimpleNamespace(cache=cache, badge=cache.cached(key="badge")(lambda: "loaded"))


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("tags", "process", "expected"),
    [(["levels"], 0, "loaded"), ([], 0, "saved"), (["levels"], None, "loaded")],
    ids=["new worker", "no tags", "new host"],
)
def test_the_tombstones_are_collected_before_the_restart(tags, process, expected):
    with Simulation(service, 2, workers=2, one_copy_per_host="process") as sim:
        sim.call(lambda app: app.badge.put("saved"))
        sim.call(lambda app: app.cache.invalidate_tags(tags))
        sleep(200)
        sim.fault("kill", "node-1", 1, process=process)
        sim.settle()
        assert sim.call(lambda app: (app.cache.get("badge"), app.badge()), at="node-1", worker=0) == ("saved", expected)
