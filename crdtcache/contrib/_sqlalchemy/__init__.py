"""The private parts of `attach`: `attaching` adds cached rows to a session, and `attached_rows` has their rule."""
