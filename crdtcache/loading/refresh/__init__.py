"""Recomputes stale results without making callers wait, and backs off from a source that fails.

`background` runs the refreshes. `caller_state` says what they get from their caller.
`error_kinds` tells an outage from a refusal, and `failure_backoff` decides when a failing source is asked again.
`probes` decides which caller of a host asks it.
"""
