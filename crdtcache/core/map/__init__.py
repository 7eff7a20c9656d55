"""The replicated map of one node: the rules of the protocol, on a `table`.

Each layer imports only those above it in this list:

    pure         internal_keys, counter_value, entry_columns
    components   with state: causal_context, log, journal, removal_queues, clears, large_values, counters,
                 load_order, forgotten_horizon
    lwwmap       owns the components, and is the only one to change an entry
    procedures   take the map: deltas, log_stretch, bulk, counter_writes, expiry, eviction, forgetting,
                 checkpoint, exception_recovery, clock_rewind

Decision: whatever removes entries works in steps with a count, because the lock is held meanwhile. One sweep over
everything would be a pause that grows with the cache.
"""
