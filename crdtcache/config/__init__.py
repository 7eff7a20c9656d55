"""Arguments as users write them, and where they come from.

- `settings` has a field for each argument of `Node`, and `argument_checks` their checks.
- `resolution` decides between the sources of a setting, and `setup_report` is its record of that.
- `env_and_url` reads variables and URLs, `url_damage` refuses a damaged URL, and `secrecy` keeps secrets out of errors.
- `private` overrides the settings for a test run, and `project` names the cluster of a process without a URL.
- `preset` has the settings of `?preset=production`, and `unread_variables` warns of variables that a node ignores.
- Kinds of values: `times_and_sizes`, `names`, `addresses`, `ports`, `security` and `overflow_url`.
- `host_defaults` has what depends on the machine: the node's name, and the warning about a container's memory.
"""
