"""A site stays up while its database is down. `OUTAGE_SECONDS` sets the length of each outage."""

import os

import pytest

from tests.bench.outage.drill import outages
from tests.extras import needed


@pytest.mark.long
def test_no_request_fails_and_all_results_are_renewed():
    needed("asyncpg")
    found = [*outages(float(os.environ.get("OUTAGE_SECONDS", "60")))]
    assert [(each.hosts, each.failures[:3]) for each in found] == [(4, [])] * 3 + [(3, [])] * 3
