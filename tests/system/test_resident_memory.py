"""The memory of removed values goes back to the system. `tests.bench.resident` measures the peaks at full size."""

import platform

import pytest

from tests.bench.resident import Case, growth

pytestmark = [pytest.mark.slow, pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs malloc_trim")]


@pytest.mark.long
def test_a_joiner_whose_threads_replace_its_values_stays_near_its_limit():
    assert growth(Case((16_000, 60_000, 8_000), threads=4, joins=True), 64_000_000, awaited_end=1.4).end < 1.4


def test_a_clear_frees_the_private_and_the_shared_memory_of_a_host():
    grown = growth(Case((100_000,), shares=True), 48_000_000)
    assert grown.end > 0.8
    assert grown.cleared < 0.5
