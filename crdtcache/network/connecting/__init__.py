"""Opens connections: `listen_and_dial`, after the `seed_lookup` and before their `admission`."""
