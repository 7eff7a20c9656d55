"""Arguments as users write them, and where they come from.

- `settings` has a field for each argument of `Node`, and `argument_checks` their checks.
- `env_and_url` reads them from variables or a URL, and `private` overrides them for a test run.
- `preset` has the settings of `?preset=production`, and `unread_variables` warns of variables that a node ignores.
- Kinds of values: `times_and_sizes`, `names`, `addresses`, `ports`, `security` and `overflow_url`.
- `host_defaults` has what depends on the machine: the node's name, and the warning about a container's memory.
"""
