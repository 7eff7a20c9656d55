"""Makes the cache key for a call of a function, the same in every process.

`call_keys` builds it from the `function_names` and the `argument_bytes`.
"""
