"""Release 0.2.0 took the quotes or the newline around a secret for a part of it. Its clusters can be upgraded."""

from __future__ import annotations

import pytest

from crdtcache.config.security import new_secret
from tests.compat.release import TOP
from tests.compat.service import running


@pytest.mark.sampled
@pytest.mark.slow
@pytest.mark.parametrize("typed", ['"{}"', "{}\n"])
def test_each_side_can_call_the_other(released, typed):
    clean = new_secret()
    secret, address = typed.format(clean), "node.status()['address']"
    with running(released, secret=secret) as old:
        old("node.set('user', 'Ada') and None")
        with running(TOP, secret=secret, peers=[old(address)]) as new:
            assert new("node.wait_ready(60) and node.get('user')") == "Ada"
            assert old("node.status()['conditions']") == []
            for tree, spelling in (released, secret), (TOP, clean):
                with running(tree, secret=spelling, peers=[new(address)], listen=None) as caller:
                    assert caller("node.wait_ready(60) and node.get('user')") == "Ada"
