"""Locks between processes, which are entries of the cache: `Node.lock`.

`lock` is the object that users get. `lock_entry` has the rules of its entry, and `held_lock` its renewal and fencing
token. `lock_blocks` notices that a `with` block was left.
"""
