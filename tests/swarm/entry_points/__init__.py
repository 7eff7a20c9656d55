"""The same request handlers, written for each way into the cache. The workloads say what a handler must do.

Each takes the `service` module of its process. Without the middleware, one that removes something waits for its region.
`WRITES`, `READS` and `LOADERS` list the ways in which an entry point can serve `put`, `get` and `load`.
"""

from tests.swarm.entry_points import async_django, async_node, django_cache, dogpile_region, flask_cache, node

ENTRY_POINTS = {
    "node": node,
    "async": async_node,
    "django": django_cache,
    "adjango": async_django,
    "dogpile": dogpile_region,
    "flask": flask_cache,
}
