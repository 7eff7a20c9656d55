"""The `thread` that owns the folder. It loads with `log_replay`, and saves with `log_writer`.

`log_compaction` keeps the change log short, and `commits` lets callers wait until their changes are on disk. How often
it saves is in `crdtcache.timeouts`.
"""
