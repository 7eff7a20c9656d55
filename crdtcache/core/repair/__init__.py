"""Anti-entropy: sessions that compare digests, repair differences and bootstrap a joiner.

A bootstrap runs on the link that `spread.catch_up` has chosen, if the log of that peer is too short.
"""
