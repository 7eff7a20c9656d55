"""A drill of the recipes for production: `python -m tests.system.drill --help`. It needs root.

`recipes` reads the manual, `hosts` plays Kubernetes and systemd, `users` are the HTTP clients, and `__main__` has the
course of events. The two `site_` files are the views of the service.
"""
