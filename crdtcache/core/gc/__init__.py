"""Keeps the records of deleted keys (tombstones) and of ended writer processes (origins) from piling up.

`tombstones` and `origins` decide when each may be forgotten. `absent_members` says whose writes may still be missing,
which delays that.
"""
