"""Adapters for frameworks and libraries. Only the user's code imports them.

A `Node` works without them: it is a plain object that starts in any thread or loop. Each adapter also registers the
types that its framework stores.

- Backends for a framework's own cache API: `django`, `flask` and `dogpile`, on their common `adapter`. `locations`
  gives them their node from a URL, and `_session_adapter` has the sessions of the first two.
  For OpenStack, there are `oslo` and `auth_token`.
- More for Django: `django_settings`, `django_sessions`, `django_redis_methods` with its `lock`, and the private
  `_django`.
- Responses as values: `django_responses` and `flask_responses`. `responses` caches whole pages.
- Starting and closing the node with the worker or the app: `celery` and `fastapi`.
- For any web app: `middleware` lets users read their own writes, and answers the readiness `probe`. `sessions` has
  log-in sessions, and `limits` rate limits.
- Transactions and cached rows: `sqlalchemy`, with the private `_sqlalchemy`.
- `bridge` moves a running site from Redis. `pytest` has fixtures, and `pyinstaller` a hook.
- `prometheus` hands the metrics of `server.http.metrics` to a service's own registry.

`_shared` has what several adapters need. In a lookup, the adapter makes the key, and `_shared.first_use` starts the
node and calls `Node.get`. A miss goes on in `cache.waiting_reads`, with the wait policy of `_shared.outages`. Adapters
reach all that is not public through `_shared.internals`.
"""
