"""A web service at full load, on the production set-up and on a local Redis. It needs Linux, `wrk` and `redis-server`.

Two hosts with two workers each serve a page that reads the visitor's session and ten products. `on_fastapi` and
`on_django` are the site, `deployment` runs it, `compare` makes the manual's table, and `soak` is the long check.
"""
