"""What replicas do so that a full cache keeps the values in use.

`core.shares` divides the memory, and `table.lru` has the order of eviction.

- A limit is reached: `memory_limits` evicts values.
- Their keys fill the memory: `evicted_keys` forgets them, with `early_rounds` and `needed_tags`.
- A member is absent meanwhile: `retained_keys` chooses the keys that stay for it.
- There is room again: `refetch` gets values back.
- A session is stored: `session_flags` has all replicas keep it.
- A replica leaves: `handover` waits for a successor. Its hot values go from `drain_sender` to `drain_receiver`, by
  their `last_use`.
- A replica joins with an empty disk: `warm_up` copies the evicted values.
"""
