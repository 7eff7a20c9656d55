"""What `tests.mutation` mutates, and the tests that must notice it."""

from typing import NamedTuple


class Subject(NamedTuple):
    """Patterns of `files` below `crdtcache/`, `tests` below `tests/` with these `marks`, and simulated `scenarios`."""

    files: list[str]
    tests: list[str]
    marks: str = "not long"
    scenarios: tuple[str, ...] = ()


SUBJECTS = {
    "core": Subject(
        ["core/**/*.py", "followers/protocol/**/*.py"],
        ["unit/core", "protocol", "unit/regions", "unit/cache"],
        "not slow",
        ("kitchen-sink", "followers", "slow-link", "rolling-deploy", "large-values", "full-cache", "counting"),
    ),
    "elections": Subject(
        ["runtime/waits/confirmed_add.py", "cache/adding.py", "cache/local_add.py"],
        [
            "unit/runtime/test_election.py",
            "unit/runtime/test_election_steps.py",
            "unit/runtime/test_elected_calls.py",
            "unit/runtime/test_voters.py",
            "unit/cache/test_counting.py",
            "unit/cache/test_lock_elections.py",
            "unit/cache/test_locks_of_regions.py",
            "unit/cache/test_partition_ttl.py",
            "unit/cache/test_pins.py",
            "unit/cache/test_pop.py",
            "unit/cache/test_save_after_add.py",
            "system/test_winners.py",
            "system/followers/test_adds_in_a_failover.py",
        ],
    ),
    "sessions": Subject(
        ["contrib/sessions.py", "contrib/_session_adapter.py", "contrib/_shared/*session*.py", "cache/save_order.py"],
        [
            "unit/contrib/test_sessions.py",
            "unit/contrib/test_session_adapter.py",
            "unit/cache/test_saves.py",
            "system/followers/test_sessions.py",
            "system/contrib/test_final_sessions.py",
        ],
    ),
    "fills": Subject(
        ["loading/fills.py", "cache/fill_order.py", "cache/changes.py"],
        [
            "unit/loading/test_fills.py",
            "unit/loading/test_fill_limits.py",
            "unit/loading/test_removals_and_fills.py",
            "unit/runtime/test_changes.py",
            "system/contrib/test_slow_clocks.py",
            "system/followers/test_fills.py",
        ],
    ),
    "mirrors": Subject(
        ["loading/namespaces/mirror*.py", "loading/namespaces/whole_reads.py", "loading/namespaces/pinned.py"],
        [
            "unit/test_mirrored_table.py",
            "unit/test_mirroring.py",
            "unit/test_mirror_thread.py",
            "unit/test_whole_reads.py",
            "unit/loading/test_mirror.py",
            "unit/loading/test_pinned_namespaces.py",
            "system/followers/test_pinned_listings.py",
            "system/test_pinned_namespaces.py",
        ],
        "quick",
    ),
    "parts": Subject(
        ["loading/misses/parts.py", "cache/part_versions.py"],
        [
            "unit/loading/test_parts.py",
            "unit/loading/test_nested_results.py",
            "unit/loading/test_nested_batches.py",
            "unit/loading/test_unstored_parts.py",
            "unit/loading/test_lag_after_cuts.py",
        ],
    ),
    "transactions": Subject(
        ["loading/transactions/*.py"],
        [
            "unit/loading/transactions",
            "unit/loading/test_fills.py",
            "system/transactions/test_connections.py",
            "system/transactions/test_deferred.py",
            "system/transactions/test_late_writes.py",
            "system/transactions/test_snapshots_and_clocks.py",
            "system/transactions/test_sqlalchemy.py",
        ],
    ),
}
