"""Two real nodes agree on compression in their handshake."""

import pytest

from crdtcache import Node

SECRET = "compression-test-7Gq2LwXc9RtVb4NzKp8s"
PAGE = "<li>a product and its price</li>" * 1_000


@pytest.mark.parametrize(
    ("here", "there", "key", "shrinks"),
    [
        ({}, {"region": "us"}, "page", True),
        ({}, {"region": "us"}, "session:1", False),
        ({}, {"region": "eu"}, "page", False),
        ({"compress": False}, {"region": "us"}, "page", False),
        ({}, {"region": "us", "compress": False}, "page", False),
    ],
)
def test_values_are_compressed_only_between_regions_and_if_both_allow_it(here, there, key, shrinks):
    common = {"listen": "127.0.0.1:0", "secret": SECRET, "control": False}
    values = {key: PAGE, f"{key}:large": PAGE * 20, f"{key}:rows": [{"title": "a product"}] * 2_000}
    with Node(region="eu", **common, **here) as a, Node(peers=[a.status()["address"]], **common, **there) as b:
        assert a.wait_ready(60, min_peers=1)
        assert b.wait_ready(60, min_peers=1)
        a.update(values)
        assert a.wait_replicated(to="all", timeout=60).ok
        assert dict(b) == values
        crossed = a.status()["regions"][there["region"]]["sent_bytes"]
    assert crossed < len(PAGE) * 2 if shrinks else crossed > len(PAGE) * 21
