"""`on` takes its handler after the kinds, as most libraries for events do."""

import pytest

from crdtcache import ArgumentTypeError, Node


def test_a_function_after_the_kinds_is_the_handler():
    cache, deletes, every = Node(), [], []
    with cache.on("deleted", deletes.append, prefix="user:"), cache.on(every.append):
        cache["user:1"] = 1
        del cache["user:1"]
        assert cache.wait_handled()
    assert [(event.kind, event.key) for event in deletes] == [("deleted", "user:1")]
    assert [event.kind for event in every] == ["set", "deleted"]


def test_two_handlers_are_refused():
    with pytest.raises(ArgumentTypeError, match="two handlers"):
        Node().on("set", print, call=print)
