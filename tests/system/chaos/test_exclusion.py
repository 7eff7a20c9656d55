"""Short forms of the trials in `exclusion`."""

from contextlib import ExitStack

import pytest

from tests.system.chaos import exclusion


@pytest.mark.long
@pytest.mark.parametrize("set_up", exclusion.SET_UPS)
def test_a_burst_passes_no_strict_limit_and_neither_a_pause_nor_a_long_job_makes_a_second_holder(set_up):
    with ExitStack() as stack:
        service = exclusion.Service(stack, set_up, hosts=2)
        assert not list(exclusion.bursts(service, 5))
        assert not list(exclusion.pauses(service, [1.15]))
        assert not list(exclusion.job(service, job_s=4, late_s=30))
