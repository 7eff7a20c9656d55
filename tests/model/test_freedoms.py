"""A freedom of the model accepts the documented result, and still rejects the faults next to it."""

from __future__ import annotations

import pytest

from tests.model.reference.cache import Cache
from tests.model.reference.world import World


@pytest.mark.parametrize(
    ("fetchers", "lister", "found", "is_allowed"),
    [
        (["second"], "second", ["new"], True),
        (["second"], "second", [], True),
        (["second"], "second", ["old"], False),
        (["second"], "second", ["new", "new"], False),
        (["first"], "first", [], False),
        (["first", "second"], "second", [], False),
    ],
)
def test_a_listing_lacks_a_fetched_value_only_while_the_other_caller_has_evicted_it(
    fetchers, lister, found, is_allowed
):
    world = World(0.0, ["key"], [])
    callers = {name: Cache(world, name, "default") for name in ("first", "second")}
    callers["first"].set("key", "old")
    callers["first"].set("key", "new")
    callers["first"].clear(local=True)
    for name in fetchers:
        callers[name].fetch("key")
    items = [("key", value) for value in found]
    assert any(result == items for result, _ in world.outcomes(world.state, callers[lister].items)) == is_allowed
