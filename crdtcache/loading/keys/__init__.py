"""Makes a key from a call: `call_keys`, from the `function_names`, `class_definitions` and `argument_bytes`.

`source_places` says where a function is defined, and `spelled_keys` adds a framework's prefix or tenant.
"""
