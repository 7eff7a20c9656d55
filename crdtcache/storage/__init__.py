"""Keeps the entries of a node on disk, so that they are still there when all processes restart.

- `change_log_thread` owns the folder. It loads it with `log_replay`, and saves with `log_writer` and `log_compaction`.
  Callers wait for it through `commits`.
- The entries are in `change_log_file`, in the rows of `disk_format`; that file opens through `sqlite_file`.
- Their values are in `value_log`, which consists of `segment_file` and `value_index`. `value_keeper` writes to it
  within `disk_room`, `value_cleaner` frees it, and `disk_watch` reports its losses. `old_values` reads 0.7.0's file.
- Evicted values and their lookups wait in `evicted_values`, and `overflow_thread` reads them from the disk.
- With `overflow=`, `store_threads` sends them to Redis instead (`store_records`, `store_client`, `store_shards`).
- `backup` copies and restores a folder. `backup_cluster` does so for one cluster: it copies with `backup_files`, and
  reads back with `backup_contents`. `backup_owner` chooses the owner of restored files.

The intervals of saves and retries are in `process.timeouts`.
"""
