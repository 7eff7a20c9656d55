"""Makes a key from a call: `call_keys`, from the `function_names` and the `argument_bytes`."""
