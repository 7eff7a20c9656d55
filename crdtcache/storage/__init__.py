"""Keeps entries outside the memory of a node.

    saving       the thread that loads the folder of `path=`, and saves to it
    change_log   the SQLite file with the keys and versions
    value_log    the files with the values
    overflow     `overflow=`: evicted values in a Valkey or Redis
    backup       `crdtcache backup` and `crdtcache restore`

`evicted_values` is common to the value log and the overflow store. The intervals are in `crdtcache.timeouts`.
`node_parts` is all that they see of their node.

`sqlite_file` opens the SQLite files, and delays forks during their calls.
"""
