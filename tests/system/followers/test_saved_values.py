"""In a follower too, a function with learned tags takes no value from a writer that could not know them."""

from __future__ import annotations

import pytest

from crdtcache import Node


@pytest.mark.usefixtures("patient")
@pytest.mark.parametrize("size", [1, 200_000])
def test_a_saved_value_is_a_miss_whether_or_not_it_fits_the_followers_cache(size):
    with (
        Node(listen="127.0.0.1:0") as admin,
        Node(admin.status()["address"], follow=True, follower_max_bytes="100kB") as site,
    ):
        assert site.wait_ready(60)
        user = site.cached(key="user:ada")(lambda: site.add_tags("team:7") or "read")
        admin.writes("user:ada")(lambda: "x" * size)()
        assert user()[:4] == "read"
