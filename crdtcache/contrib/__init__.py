"""Adapters for frameworks and libraries. Only the user's code imports them.

A `Node` works without them: it is a plain object that starts in any thread or loop. `django` and `flask` are backends
for the framework's own cache API. `celery` and `fastapi` start and close the node with the worker or the app. `pytest`
has fixtures. `responses` caches whole pages. Each adapter also registers the types that its framework stores.
`limits` has rate limits, with `held_hits`.

In a lookup, the adapter makes the key, and `first_use` starts the node and calls `Node.get`. A miss goes on in
`cache.waiting_reads`, with the wait policy of `outages`. Adapters reach all that is not public through `internals`.
"""
