"""Knows the routes of web frameworks. `route_check` keeps `cached` from caching one, and `visitor_reads`
from storing what belongs to one visitor.

The rest serves `contrib.responses`, which caches whole pages. `find_view` finds the function behind a route.
`request_reads` notices what a run reads.
"""
