"""`Node.lock`: `lock_entry` has the rules of its entry, and `held_lock` its renewal and fencing token."""
