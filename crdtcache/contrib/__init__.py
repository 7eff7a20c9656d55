"""Adapters for frameworks and libraries. Only the user's code imports them.

A `Node` works without them: it is a plain object that starts in any thread or loop. `django` and `flask` are backends
for the framework's own cache API. `celery` and `fastapi` start and close the node with the worker or the app. `pytest`
has fixtures. `responses` caches whole pages. Each adapter also registers the types that its framework stores.
"""
