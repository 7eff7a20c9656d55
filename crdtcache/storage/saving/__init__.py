"""The `thread` that owns the folder. It loads with `log_replay`, and saves with `log_writer`.

`log_compaction` keeps the change log short, whenever `change_log.change_log_file` says that this is due. `commits` lets
callers wait until their changes are on disk. How often the thread saves is in `crdtcache.timeouts`.

`folder_lock` keeps other processes out. `outdated_folder` and `missed_writes` keep a folder from undoing later writes.

`early_load` opens a folder that the former replica of the host still has. `snapshots` freezes the files for a
joiner, where they arrive as an `incoming_copy`.
"""
