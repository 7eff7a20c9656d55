"""Keeps the entries of a node on disk, so that they are still there when all processes restart.

- The entries: `change_log_thread` saves them to `change_log_file`, in the rows of `disk_format`.
- Evicted values wait in `evicted_values`. `overflow_thread` writes them to `overflow_file`; both files open through
  `sqlite_file`.
- `warm_up` copies evicted values from the disks of other members.
- With `overflow=`, `store_threads` sends them to Redis instead (`store_records`, `store_client`, `store_shards`), and
  `earlier_values` reads those that the folder still has.
- `backup` copies and restores a folder. `backup_cluster` does so for one cluster: it copies with `backup_files`, and
  reads back with `backup_contents`. `backup_owner` chooses the owner of restored files.

The intervals of saves and retries are in `process.timeouts`.
"""
