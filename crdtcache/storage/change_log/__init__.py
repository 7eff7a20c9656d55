"""Saves the keys and versions in an SQLite file: `change_log_file` has the file, and `disk_format` its rows."""
