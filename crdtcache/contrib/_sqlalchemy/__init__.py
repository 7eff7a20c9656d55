"""The private parts of `attach`: `attaching` adds cached rows to a session, and `locks` keeps them out of its locks."""
