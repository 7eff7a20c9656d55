"""The replicated map of one node: the rules of the protocol, on a `table`.

`lwwmap` is the centre, and the only one to change an entry. It owns the components, and the procedures take it as an
argument.

- Writes from peers: `lwwmap` decides on each, and `bulk` takes many at once. `causal_context` records which writes were
  seen. `replication_log` has the recent ones, from which `log_stretch` and `deltas` make messages.
- Removal: `expiry` with its `removal_queues`, `eviction` and `clears`. `forgetting` frees whole
  entries, and `forgotten_horizon` then refuses the writes that come too late.
- Counters: `counter_writes` adds, `counter_value` defines the sum, and `counters` keeps it ready.
- Computed values: `load_order` orders them against invalidations, with `source_lag` and `crossed_changes`.
  `removals` and `pattern_deletes` keep the deletes that no tombstone of the key shows. `tag_lifetime` keeps tags.
- Locks: `reservations` keeps a key taken across regions, and `fencing` makes the tokens.
- `large_values` tracks the values that are on their way. `internal_keys` has the keys that the map makes for itself.
- `change_journal` records changes for event handlers and the disk. `checkpoint` saves and restores, in `entry_columns`.
- Recovery: `clock_rewind` after a clock was set back, and `exception_recovery` after an interrupted change.

Decision: whatever removes entries works in steps with a count, because the lock is held meanwhile. One sweep over
everything would be a pause that grows with the cache.
"""
