"""Anti-entropy: repairs that compare digests, remove differences and bootstrap a joiner.

A bootstrap runs on the link that `spread.catch_up` has chosen, if the log of that peer is too short.
"""
