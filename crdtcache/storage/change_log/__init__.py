"""The SQLite file with the keys and versions, and the format of its rows."""
