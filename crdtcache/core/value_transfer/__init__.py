"""Moves the values that travel apart from their writes: large ones, and evicted ones that another member has.

`fetches` requests a value in chunks, at the rate that `chunk_pacing` allows, and `transfer` collects them. `pushes`
sends a value without a request.
"""
