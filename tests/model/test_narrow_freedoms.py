"""The freedoms about loaded values end where the manual says, so the model rejects the faults next to them."""

import pytest

from crdtcache import MISSING
from tests.model.application import Application, Design, Source
from tests.model.reference.functions import Node
from tests.model.reference.world import Slot, World

SHORT_S, SLIDING_S = 60, 5_400


def allowed(*steps, is_sliding=False, **options) -> list:
    """All results that the model allows for the last of `steps`. Each step gets the application and the world."""
    world = World(0.0, ["item:a", "page:a"], [])
    design = Design("item", "page", {"ttl": SLIDING_S, **options}, [], has_loader=False, is_sliding=is_sliding)
    application = Application(Node(world, "first", "eu"), design)
    outcomes = [(None, world.state)]
    for step in steps:
        outcomes = [
            outcome
            for _, state in outcomes
            for outcome in world.outcomes(state, lambda step=step: step(application, world))
        ]
    results = [result for result, _ in outcomes]
    return [result for index, result in enumerate(results) if result not in results[:index]]


def call(function: str, answer):
    def step(application, world):
        application.source = Source(answer)
        return getattr(application, function)("a")

    return step


def on_items(method: str, *args, **options):
    return lambda application, world: getattr(application.items, method)("a", *args, **options)


def restart(application, world):
    world.restart()


def wait(application, world):
    world.pass_time(SHORT_S)


def peek_page(application, world):
    return application.page.peek("a")


def invalidate(application, world):
    application.item.invalidate("a")


@pytest.mark.parametrize(
    ("changes", "reloaded", "pages"),
    [
        ([on_items("delete")], "old", [MISSING, ["old"]]),
        ([on_items("delete")], "new", [MISSING]),
        ([invalidate], "old", [MISSING]),
        ([on_items("delete"), invalidate], "old", [MISSING]),
        ([on_items("set", "new"), on_items("delete")], "old", [MISSING, ["old"]]),
        ([on_items("set", "old")], "old", [MISSING]),
    ],
)
def test_a_page_outlives_the_delete_of_its_part_only_by_an_equal_reload(changes, reloaded, pages):
    steps = [call("page", "old"), *changes, call("item", reloaded), peek_page]
    assert allowed(*steps) == pages


@pytest.mark.parametrize(
    ("writes", "may_stay"),
    [
        ([on_items("incr", ttl=SHORT_S)], True),
        ([on_items("set", 1, ttl=SHORT_S)], False),
        ([on_items("delete"), on_items("incr", ttl=SHORT_S)], False),
        ([on_items("incr", ttl=SHORT_S), invalidate], False),
    ],
)
def test_only_a_counter_under_an_expired_part_leaves_no_trace(writes, may_stay):
    steps = [call("page", "old"), on_items("touch", SHORT_S), wait, *writes, wait, peek_page]
    assert (["old"] in allowed(*steps)) == may_stay


@pytest.mark.parametrize("confirm", [None, "region"])
@pytest.mark.parametrize(
    ("counter", "changes", "pages"),
    [
        (True, [], [["new"], MISSING]),
        (False, [], [["new"]]),
        (True, [on_items("delete")], [MISSING]),
        (True, [on_items("incr")], [MISSING]),
    ],
)
def test_a_page_may_go_unstored_only_if_its_part_lies_beside_a_counter(counter, changes, pages, confirm):
    add = on_items("add", 1, confirm=confirm, counter=counter)
    assert allowed(add, call("page", "new"), *changes, peek_page) == pages


@pytest.mark.parametrize(
    ("writes", "ttls"),
    [
        ([on_items("add", 1, ttl=SHORT_S)], [SLIDING_S, SHORT_S]),
        ([on_items("add", 1, ttl=SHORT_S), on_items("touch", SHORT_S)], [SLIDING_S]),
        ([on_items("set", 1, ttl=SHORT_S)], [SLIDING_S]),
        ([on_items("get_or_set", lambda: 1, ttl=SHORT_S)], [SHORT_S]),
    ],
)
def test_only_an_added_value_may_slide_or_not(writes, ttls):
    assert allowed(*writes, on_items("get"), on_items("ttl"), is_sliding=True) == ttls


@pytest.mark.parametrize(
    ("before", "results"),
    [
        ([on_items("get_or_set", lambda: "plain"), restart], ["result", "plain"]),
        ([restart, on_items("get_or_set", lambda: "plain")], ["result"]),
        ([on_items("set", "plain"), restart], ["result"]),
    ],
)
def test_a_function_serves_only_a_loaded_value_from_before_a_restart(before, results):
    assert allowed(*before, call("item", "result")) == results


def lose_to_a_refusal(application, world):
    world.pass_time(SLIDING_S)
    with pytest.raises(PermissionError):
        call("item", PermissionError)(application, world)


def ttl_of_page(application, world):
    return world.state.entries[Slot("page:a")].expires - world.state.now


@pytest.mark.parametrize("plain", [[], [on_items("set", "plain", ttl=None)]])
@pytest.mark.parametrize(("after", "ttl"), [([], SHORT_S), ([wait], SLIDING_S)])
def test_a_refusal_begins_a_lag_also_beside_a_plain_value(plain, after, ttl):
    steps = [*plain, wait, call("item", "old"), lose_to_a_refusal, *after, call("page", "new"), ttl_of_page]
    assert allowed(*steps, stale_ttl=SLIDING_S, source_lag=SHORT_S) == [ttl]
