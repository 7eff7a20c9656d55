"""What the components of a node report: the `log` with its spans, `conditions`, `progress`, and `usage`.

`redaction` cuts tokens out of keys. The text of a condition is where its problem is noticed.
`core.stats` declares the numbers of `Node.stats()` and their metrics.

`hosts` groups the members by host, and `host_overview` adds up the processes of one, for `status` and the dashboard.

`condition_reports` records the conditions that a component reports as they begin and end, and warns of them.
"""
