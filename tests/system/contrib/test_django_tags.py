"""Django's backend beside values that its node has stored with tags."""

from tests.system.contrib.support import DJANGO, script


def test_incr_keeps_the_tags_and_delete_pattern_reaches_an_evicted_value():
    script(
        DJANGO
        + """
    node = cache.node
    node.set(cache.make_key("likes"), 5, tags=["post"])
    assert cache.incr("likes") == cache.get("likes") == 6
    node.invalidate_tags("post")
    assert (cache.get("likes"), cache.keys("*")) == (None, [])
    assert node.evict(cache.make_key("likes"))
    assert cache.keys("*") == []
    node.set(cache.make_key("page"), "html", tags=["post"])
    assert node.evict(cache.make_key("page"))
    assert cache.delete_pattern("pa*") == 1
    """
    )
