"""Refreshes in the `background` with their `caller_state`, and the `failure_backoff` of a source."""
