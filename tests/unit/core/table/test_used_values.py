"""The writes of other nodes do not push out what this process reads. Rule: "used values" (V1)."""

import pytest

from tests.memory import MemoryCluster


@pytest.mark.parametrize(("key_length", "value_length"), [(10, 1_000), (1_000, 10)])
def test_a_used_value_outlasts_a_flood_whether_its_keys_or_its_values_are_long(key_length, value_length):
    with MemoryCluster(2, max_bytes="1MB") as cluster:
        reader, writer = cluster
        reader["used"] = "kept"
        for batch in range(40):
            writer.set_many({f"{batch}:{number}:".ljust(key_length, "k"): "v" * value_length for number in range(50)})
            cluster.advance(0.1)
            assert reader.get("used") == "kept"
        assert len(reader) < 1_000
