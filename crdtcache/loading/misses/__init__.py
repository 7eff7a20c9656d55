"""Handles a miss of a cached function, from the lookup to the stored result.

`loader` looks the key up. `miss` waits for another caller or node (`cluster_single_flight`, which also limits the
wait for a load that hangs). `run_and_store` runs the function. `core.map.load_order` decides whether its result
beats an invalidation.

- `source` has the options and counts of a function, and `producer` one call of it.
- `shared_tag_versions` stores the tags of a large batch once, and `regional_keys` lists regional values.
- `awaited_changes` stores the result of an async function without blocking its loop.
"""
