"""The hit ratio at which Redis begins to win."""

import pytest

from tests.bench.service.compare import Row, break_even


@pytest.mark.parametrize(
    ("redis_ms", "verdict"),
    [(0.5, "wins even at 100 %"), (3, "wins below 96 %"), (9, "wins below 84 %"), (12, "still loses at 80 %")],
)
def test_the_break_even_is_where_the_times_of_a_request_cross(redis_ms, verdict):
    own_ms = {1.0: 1, 0.9: 6, 0.8: 11}
    rows = [Row(0, hits, 1_000 / ms, {"Redis": redis_ms / ms}) for hits, ms in own_ms.items()]
    assert break_even(rows, "Redis") == f"Redis {verdict} hits"
