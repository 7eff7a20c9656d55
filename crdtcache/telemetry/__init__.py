"""What the components of a node report: the `log` with its spans, `conditions`, `progress`, and `usage`.

`redaction` cuts tokens out of keys. The text of a condition is where its problem is noticed. A new count of the
protocol goes into `COUNTS` of `core.replica_state`, and one of calls into `usage.counts`. Either gets its metric in
`server.http.metrics`.

`condition_reports` records the conditions that a component reports as they begin and end, and warns of them.
"""
