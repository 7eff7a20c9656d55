"""The private parts of the backend for Django.

aliases         starts the nodes of a site's cache aliases together, and keeps their keys apart
middleware      the readiness probe, and the wait by which users read their own writes
own_keys        tells which keys belong to an alias
"""
