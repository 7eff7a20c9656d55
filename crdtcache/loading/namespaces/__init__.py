"""Presents the keys with one prefix as a mapping of their own: `Namespace`.

`namespace` has the mapping, and `sliding_reads` its sliding expiry.
"""
