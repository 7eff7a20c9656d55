"""The `thread` that owns the folder. It loads with `log_replay`, and saves with `log_writer`."""
