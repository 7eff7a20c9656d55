"""The decorators that cache a function's results, or update the cache when a function changes the data.

They are `cached`, `cached_many`, and in `write_through` also `writes` and `invalidates`.

`native_hits` answers a hit in C. `readers` finds the function that reads a key, so that a writer can use its options.
"""
