"""The private parts of the backend for Django.

aliases         starts the nodes of a site's cache aliases together, and keeps their keys apart
clear_outside   clears a cache except some namespaces, such as that of the sessions
middleware      the readiness probe, and the wait by which users read their own writes
"""
