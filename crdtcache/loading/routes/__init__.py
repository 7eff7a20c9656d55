"""Keeps a route under `cached` from serving one user's answer to another.

Before the lookup, `gate` compares the key with the route's `inputs`. After a run, `side_effects` finds what a hit
would not repeat. `contrib.responses` caches whole pages.
"""
