"""`fewer` keeps just the items that a failure needs, in their order."""

import pytest

from crdtcache.testing.engine.shrinking import fewer


@pytest.mark.parametrize("needed", [(), (0,), (3, 17, 39), tuple(range(40))])
def test_only_the_needed_items_stay(needed):
    assert fewer(range(40), lambda kept: set(needed) <= set(kept)) == needed


def test_an_item_goes_that_was_needed_only_beside_a_later_one():
    failing = {("a", "b", "c"), ("a", "c"), ("c",)}
    assert fewer("abc", failing.__contains__) == ("c",)
