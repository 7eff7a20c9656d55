"""Bounds on the Python calls of common paths, so that none grows unseen. `python -m tests.bench.paths` lists them."""

import pytest

from crdtcache.native import extension
from tests.bench.paths.counting import hop_by_hop, shortest_paths

pytestmark = pytest.mark.skipif(not hasattr(extension, "SharedMemoryWriter"), reason="needs Linux and the extension")


def test_a_confirmed_delete_of_django_makes_few_calls_in_each_process():
    pytest.importorskip("django")
    paths = shortest_paths("django-delete")
    assert 0 < len(paths["worker"]) <= 196, hop_by_hop(paths)
    assert 0 < len(paths["replica"]) <= 270, hop_by_hop(paths)
    assert 0 < len(paths["peer"]) <= 112, hop_by_hop(paths)
