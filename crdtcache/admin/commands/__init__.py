"""A node's side of the `crdtcache` command, the dashboard and the metrics.

`control_requests` answers at once. `checking_requests` waits, for a `confirmation` or for `backup_values`.
`clear_groups` finds the keys that `crdtcache clear` removes. The command's own side is in `crdtcache.cli`.
"""
